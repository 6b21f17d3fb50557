package verbs_test

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"testing"
	"time"

	"kvferry/engine/ring"
	"kvferry/tests/support/extent"
	"kvferry/transport/rdma/verbs"
)

// twins returns two like hosts with a rank on each GPU.
func twins(p verbs.Pod) setup {
	return setup{Wiring: verbs.Wiring{Plan: verbs.SubnetPerRail, Crossing: verbs.Routed}, Prefill: server{p, all8}, Decode: server{p, all8}}
}

// shortRuns names the cases of a matrix that always run. The others take turns, and are too slow for the race detector.
func shortRuns(t *testing.T, names ...string) {
	if !slices.Contains(names, path.Base(t.Name())) {
		extent.Rare(t, "a matrix of simulated hosts")
		extent.Long(t, "a matrix of simulated hosts")
	}
}

// ownBytes moves some requests, and returns their direct bytes: those by the cards of both GPUs, and all.
func (h *hosts) ownBytes() (own, all uint64) {
	h.waitPaired()
	for range 3 {
		h.move(8)
	}
	for r, n := range h.site.TakeCarried() {
		all += n
		if r.From == r.Source && r.To == r.Target {
			own += n
		}
	}
	return own, all
}

// Where sysfs hides the switches, every byte takes its GPUs' own cards if the engines name them.
func TestNamedCardsCarryEveryByte(t *testing.T) {
	for name, c := range map[string]struct{ mapped, allCards bool }{"unnamed": {}, "named": {mapped: true}, "named, all cards": {true, true}} {
		t.Run(name, func(t *testing.T) {
			shortRuns(t, "named")
			s := twins(verbs.Pod{Hidden: true, Mapped: c.mapped, ChunkBytes: 4096})
			s.Settings.AllCards = c.allCards
			onHosts(t, s, func(h *hosts) {
				own, all := h.ownBytes()
				h.t.Logf("%d of %d bytes take the GPUs' own cards", own, all)
				if all < 24*pageBytes || (own == all) != c.mapped {
					h.t.Errorf("got %d of %d direct bytes by the GPUs' own cards; want %d or more direct, and all by those cards: %t", own, all, 24*pageBytes, c.mapped)
				}
			})
		})
	}
}

// Eight GPUs need an eighth of the registrations that all cards would, unless a setting rules the ring out or asks for all.
func TestAGPUIsRegisteredWithItsNearCardsOnly(t *testing.T) {
	count := func(p verbs.Pod, c settings) (n int) {
		s := twins(p)
		s.Settings = c
		onHosts(t, s, func(h *hosts) { n = h.site.GPURegistrations() })
		return n
	}
	all := count(verbs.Pod{}, settings{AllCards: true})
	for i, c := range []struct {
		pod      verbs.Pod
		settings settings
		cards    int // of each GPU
	}{
		{verbs.Pod{}, settings{}, 1},
		{verbs.Pod{}, settings{Paths: []string{"direct", "ring"}}, 1},
		{verbs.Pod{Hidden: true, Mapped: true}, settings{}, 1},
		{verbs.Pod{Hidden: true}, settings{}, 4},
		{verbs.Pod{}, settings{Paths: []string{"direct"}}, 8},
		{verbs.Pod{}, settings{Require: []string{"direct"}}, 8},
	} {
		if !extent.All() && i > 0 {
			break
		}
		if got := count(c.pod, c.settings); got == 0 || got*verbs.HostRails != all*c.cards {
			t.Errorf("%+v: got %d registrations, want %d eighths of %d", c, got, c.cards, all)
		}
	}
}

// A GPU takes the ring while its only card fails, also in the middle of a request.
func TestAGPUWhoseCardFailsTakesTheRing(t *testing.T) {
	for name, set := range map[string]func(*verbs.Host, int, bool){"down": (*verbs.Host).SetDown, "dropping": (*verbs.Host).SetDropping} {
		for _, at := range []string{"prefill", "decode"} {
			t.Run(name+" at "+at, func(t *testing.T) {
				shortRuns(t, "dropping_at_decode")
				s := twins(verbs.Pod{ChunkBytes: 4096})
				s.Prefill.GPUs, s.Decode.GPUs = []int{2}, []int{2}
				onHosts(t, s, func(h *hosts) {
					h.waitPaired()
					h.move(2)
					h.checkDirect(2)
					x := map[string]*side{"prefill": h.prefill, "decode": h.decode}[at]
					time.AfterFunc(time.Millisecond, func() { set(x.Host, 2, true) })
					h.move(8)
					time.Sleep(time.Second)
					h.checkPath("ring", "rdma-all-cards")
				})
			})
		}
	}
}

// A card whose tables are full need not take the ring of another GPU.
func TestAFarCardMayRefuseARing(t *testing.T) {
	s := twins(verbs.Pod{RingsOnlyOwn: true})
	s.Decode.GPUs, s.Settings.Paths = all8[4:], []string{"ring"}
	onHosts(t, s, func(h *hosts) {
		h.waitPaired()
		h.move(2, 3)
	})
}

// A GPU whose named card is not in use takes its nearest cards, as it does without a name.
func TestANamedCardThatIsNotInUseIsLeftOut(t *testing.T) {
	s := twins(verbs.Pod{Mapped: true})
	s.Prefill.GPUs, s.Decode.GPUs, s.Decode.Slow = []int{2}, []int{2}, []int{2}
	onHosts(t, s, func(h *hosts) {
		h.waitPaired()
		h.move(2)
		h.checkPath("direct", "")
	})
}

// Each node names its GPUs that share no switch with a card, unless their engines name cards.
func TestGPUsWithoutASwitchAreReported(t *testing.T) {
	for name, c := range map[string]struct {
		pod  verbs.Pod
		want []string
	}{
		"own cards":              {verbs.Pod{}, nil},
		"hidden":                 {verbs.Pod{Hidden: true}, []string{"0000:14:00.0", "0000:24:00.0"}},
		"hidden and named":       {verbs.Pod{Hidden: true, Mapped: true}, nil},
		"another switch's card":  {verbs.Pod{Virtual: true, Lacks: all8[1:]}, []string{"0000:24:00.0"}},
		"another socket's cards": {verbs.Pod{Lacks: all8[:4]}, []string{"0000:14:00.0", "0000:24:00.0"}},
	} {
		t.Run(name, func(t *testing.T) {
			shortRuns(t, "hidden", "hidden_and_named")
			s := twins(c.pod)
			s.Prefill.GPUs, s.Decode.GPUs = all8[:2], all8[:2]
			onHosts(t, s, func(h *hosts) {
				h.waitPaired()
				h.move(1)
				for _, x := range []*side{h.prefill, h.decode} {
					if got := slices.Collect(maps.Values(x.provider.Rails())); len(got) != 1 || !slices.Equal(got[0].Switchless, c.want) {
						h.t.Errorf("got %+v, want the GPUs %v", got, c.want)
					}
				}
			})
		})
	}
}

// Without loopback, only a verified pair of GPUs that need no flush goes direct. A flush that works is made in any case.
func TestACardWithoutLoopback(t *testing.T) {
	type pod = verbs.Pod
	hopper, ampere, whole := pod{Hopper: true, Loopless: all8}, pod{Loopless: all8}, pod{Hopper: true, Late: true}
	for name, c := range map[string]struct {
		prefill, decode pod
		settings        settings
		why             string // of the ring
	}{
		"verified":               {hopper, hopper, settings{}, ""},
		"direct is required":     {hopper, hopper, settings{Require: []string{"direct"}}, ""},
		"unverified":             {whole, hopper, settings{Verify: "off"}, "decode: a NIC has no loopback"},
		"unverified at prefill":  {hopper, whole, settings{Verify: "off"}, "prefill: a NIC has no loopback"},
		"an older GPU":           {hopper, ampere, settings{}, "cannot read device memory back"},
		"loopback works":         {whole, whole, settings{Verify: "off"}, ""},
		"only far cards lack it": {whole, pod{Hopper: true, Late: true, Loopless: all8[2:]}, settings{Verify: "off"}, ""},
		"the GPU does need it":   {whole, pod{Hopper: true, Late: true, Loopless: all8}, settings{}, "the probe arrived with wrong bytes"},
	} {
		t.Run(name, func(t *testing.T) {
			shortRuns(t, "verified", "unverified", "loopback_works")
			s := twins(pod{})
			s.Prefill, s.Decode, s.Settings = server{c.prefill, all8[:2]}, server{c.decode, all8[:2]}, c.settings
			onHosts(t, s, func(h *hosts) {
				h.waitPaired()
				h.move(2, 3)
				time.Sleep(time.Second)
				if c.why == "" {
					h.checkDirect(5)
					return
				}
				h.checkPath("ring", c.why)
				for r, n := range h.site.TakeCarried() {
					if n > ring.TestWriteBytes {
						h.t.Errorf("%+v: got %d direct bytes, want at most a probe", r, n)
					}
				}
			})
		})
	}
}

// Each probe that finds no cards holds a slot of both rings while it waits. However many there are, they must leave the
// rings to the requests in time.
func TestProbesThatFindNoCardsDoNotStarveTheRing(t *testing.T) {
	for _, crossing := range []verbs.Crossing{verbs.Silent, verbs.Unresolved} {
		for name, gpus := range map[string][2][]int{"one to many": {{7}, {0, 1, 2, 3, 4, 5, 6, 0}}, "many to one": {{0, 1, 2, 3, 4, 5, 6, 0}, {7}}} {
			t.Run(string(crossing)+", "+name, func(t *testing.T) {
				shortRuns(t, "silent,_one_to_many")
				s := twins(verbs.Pod{})
				s.Crossing, s.Prefill.GPUs, s.Decode.GPUs = crossing, gpus[0], gpus[1]
				onHosts(t, s, func(h *hosts) {
					h.waitPaired()
					if took := h.move(2); took >= 2*verbs.TrackTimeout {
						h.t.Errorf("the request took %v, want it to wait only once for %v", took, verbs.TrackTimeout)
					}
				})
			})
		}
	}
}

// A card that is down at the attach shows only later that it has no loopback. It then carries no GPU's cache.
func TestACardThatComesUpWithoutLoopbackFailsNoRequest(t *testing.T) {
	for _, hopper := range []bool{false, true} {
		t.Run(fmt.Sprint("Hopper ", hopper), func(t *testing.T) {
			s := twins(verbs.Pod{Hidden: true, ChunkBytes: 4096})
			s.Prefill.GPUs, s.Decode.GPUs = all8[:1], all8[:1]
			s.Decode.Down, s.Decode.Loopless, s.Decode.Hopper = []int{1}, []int{1}, hopper
			onHosts(t, s, func(h *hosts) {
				h.waitPaired()
				h.move(2)
				h.decode.SetDown(1, false)
				time.Sleep(time.Second)
				h.move(8)
				h.checkPath("direct", "")
			})
		})
	}
}

// A named card that is down at the start fails no request, and carries its GPU's cache once it is up.
func TestANamedCardThatIsDownJoinsLater(t *testing.T) {
	for name, pod := range map[string]verbs.Pod{
		"list":           {Named: true},
		"mapping":        {Named: true, Hidden: true, Mapped: true},
		"list on AMD":    {Named: true, AMD: true},
		"mapping on AMD": {Named: true, Hidden: true, Mapped: true, AMD: true},
	} {
		for _, at := range []string{"prefill", "decode"} {
			t.Run(name+" at "+at, func(t *testing.T) {
				shortRuns(t, "mapping_on_AMD_at_decode")
				s := twins(pod)
				s.Crossing, s.Prefill.GPUs, s.Decode.GPUs = verbs.Silent, all8[:2], all8[:2]
				map[string]*server{"prefill": &s.Prefill, "decode": &s.Decode}[at].Down = []int{1}
				onHosts(t, s, func(h *hosts) {
					h.waitPaired()
					if took := h.move(2); took >= verbs.RetryTime {
						h.t.Errorf("the request took %v, want less than a card's retry time", took)
					}
					h.prefill.SetDown(1, false)
					h.decode.SetDown(1, false)
					for range 6 { // the link must not become idle, which would connect everything anew
						time.Sleep(10 * time.Second)
						h.move(1)
					}
					h.site.TakeCarried()
					h.move(2)
					h.checkDirect(2)
				})
			})
		}
	}
}

// An AMD GPU whose card stays down serves many peers through its ring, while their probes wait for that card.
func TestAnAMDGPUWhoseCardStaysDownKeepsServing(t *testing.T) {
	pod := verbs.Pod{Named: true, AMD: true}
	one, many := server{pod, []int{1}}, server{pod, all8}
	one.Down = []int{1}
	for name, servers := range map[string][2]server{"one to many": {one, many}, "many to one": {many, one}} {
		t.Run(name, func(t *testing.T) {
			shortRuns(t, "one_to_many")
			s := twins(pod)
			s.Prefill, s.Decode = servers[0], servers[1]
			onHosts(t, s, func(h *hosts) {
				h.waitPaired()
				for range 14 { // long enough for the card to be tried again twice
					if took := h.move(2); took >= 2*verbs.TrackTimeout {
						h.t.Errorf("room %d took %v, want it to wait at most once for %v", h.rooms, took, verbs.TrackTimeout)
					}
					time.Sleep(5 * time.Second)
				}
			})
		})
	}
}
