package verbs_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"kvferry/pairing"
	"kvferry/tests/support/extent"
	"kvferry/transport/rdma/verbs"
)

// Hosts that are no twins complete every request by the direct path, and no request waits for a card to give up. Those
// that need far cards for it have the setting rdma-all-cards, or else take the ring and name that setting.
func TestUnlikeHostsGoDirectByTheNearestCards(t *testing.T) {
	type pod = verbs.Pod
	wired := func(p verbs.Plan, c verbs.Crossing) verbs.Wiring { return verbs.Wiring{Plan: p, Crossing: c} }
	routed, infiniBand := wired(verbs.SubnetPerRail, verbs.Routed), wired(verbs.OneInfiniBand, verbs.Routed)
	silent, arp := wired(verbs.SubnetPerRail, verbs.Silent), wired(verbs.SubnetPerRail, verbs.Unresolved)
	whole, low, high := server{GPUs: all8}, server{GPUs: all8[:4]}, server{GPUs: all8[4:]}
	down := func(rails ...int) server { return server{pod{Down: rails}, all8} }
	only := func(rail int) server {
		return server{pod{Virtual: true, Lacks: append(all8[:rail:rail], all8[rail+1:]...)}, []int{rail}}
	}
	lowPod, highPod := server{pod{Lacks: all8[4:]}, all8[:4]}, server{pod{Lacks: all8[:4]}, all8[4:]}
	for _, c := range []struct {
		name            string
		wiring          verbs.Wiring
		prefill, decode server
		rails           int // that work
		far             bool
	}{
		{"twins", silent, whole, whole, 8, false},
		{"pod-has-half-the-cards", infiniBand, lowPod, lowPod, 4, false},
		{"pods-have-other-halves", infiniBand, lowPod, highPod, 4, false},
		{"virtual-function", infiniBand, only(0), only(5), 1, false},
		{"virtual-functions-silent", wired(verbs.OneInfiniBand, verbs.Silent), server{pod{Virtual: true}, all8}, server{pod{Virtual: true}, all8}, 8, false},
		{"port-down-silent", silent, whole, down(1), 7, true},
		{"port-down-arp", arp, whole, down(1), 7, true},
		{"last-port-down-silent", silent, whole, down(7), 7, true},
		{"last-port-down-arp", arp, whole, down(7), 7, true},
		{"port-slow-silent", silent, whole, server{pod{Slow: []int{1}}, all8}, 7, true},
		{"dead-rail", routed, whole, server{pod{Dropping: []int{3}}, all8}, 7, true},
		{"other-rails-silent", silent, server{pod{Down: []int{0, 1, 4, 5, 6, 7}}, all8[2:4]}, server{pod{Down: all8[4:]}, all8[:4]}, 2, true},
		{"other-names-one-subnet", wired(verbs.OneSubnet, verbs.Silent), whole, server{pod{FirstName: 3}, all8}, 8, false},
		{"other-names-subnet-per-host", wired(verbs.SubnetPerHost, verbs.Unresolved), whole, server{pod{FirstName: 3}, all8}, 8, false},
		{"tp2-to-tp8", routed, server{GPUs: all8[:2]}, whole, 8, false},
		{"other-gpus", routed, low, high, 8, false},
		{"other-gpus-silent", silent, low, high, 8, true},
		{"one-card-refuses", routed, low, server{pod{Refusing: []int{7}}, all8[:4]}, 8, false},
		{"own-card-refuses", routed, low, server{pod{Refusing: []int{2}}, all8[:4]}, 8, true},
		{"far-cards-refuse", routed, server{pod{OnlyNear: true}, all8[:4]}, server{pod{OnlyNear: true}, all8[4:]}, 8, false},
	} {
		for dialer, decodeDials := range map[string]bool{"prefill-dials": false, "decode-dials": true} {
			needsFar := c.far && c.name != "port-slow-silent" // a slow port is not in use, so it is not the nearest
			if needsFar {
				t.Run(c.name+"/"+dialer+"/ring", func(t *testing.T) {
					extent.OneIn(t, 4)
					onHosts(t, setup{c.wiring, c.prefill, c.decode, decodeDials, settings{}, cache{}}, takesTheRing)
				})
			}
			t.Run(c.name+"/"+dialer, func(t *testing.T) {
				extent.OneIn(t, 6)
				onHosts(t, setup{c.wiring, c.prefill, c.decode, decodeDials, settings{AllCards: c.far}, cache{}}, func(h *hosts) {
					h.waitPaired()
					for range 14 { // long enough for lost stripes to be offered again several times
						if took := h.move(2); took >= verbs.RetryTime {
							h.t.Errorf("room %d took %v, want less than a card's retry time", h.rooms, took)
						}
						h.checkDirect(2)
						time.Sleep(3 * time.Second)
					}
					h.checkRails(c.rails, c.far)
				})
			})
		}
	}
}

// takesTheRing checks hosts on which the nearest cards of some GPUs do not reach each other.
func takesTheRing(h *hosts) {
	h.waitPaired()
	for range 2 {
		if took := h.move(2); took >= verbs.RetryTime {
			h.t.Errorf("room %d took %v, want less than a card's retry time", h.rooms, took)
		}
	}
	time.Sleep(time.Second)
	for _, x := range []*side{h.prefill, h.decode} {
		got := must(x.node.Status(h.cluster.Ctx(time.Second))).Pairs[0].Paths
		if !slices.ContainsFunc(got, func(p pairing.PathStatus) bool { return p.Path == "ring" && strings.Contains(p.Why, "rdma-all-cards") }) {
			h.t.Errorf("paths: got %+v, want the ring, with the setting rdma-all-cards in the reason", got)
		}
	}
	for r, n := range h.site.TakeCarried() {
		if r.From != r.Source || r.To != r.Target {
			h.t.Errorf("%d bytes from GPU %d to GPU %d: got cards %d and %d, want the GPUs' own, or the ring", n, r.Source, r.Target, r.From, r.To)
		}
	}
}

// A rail carries its GPU's bytes again once it works, whether it failed before the start or later.
func TestARailThatComesBackIsUsedAgain(t *testing.T) {
	extent.Slow(t)
	for name, set := range map[string]func(*verbs.Host, int, bool){"down": (*verbs.Host).SetDown, "dropping": (*verbs.Host).SetDropping} {
		for _, plan := range []verbs.Plan{verbs.OneInfiniBand, verbs.SubnetPerRail} {
			t.Run(name+"/"+string(plan), func(t *testing.T) {
				s := setup{Wiring: verbs.Wiring{Plan: plan, Crossing: verbs.Silent}, Prefill: server{verbs.Pod{Down: []int{0}}, all8[:4]}, Decode: server{verbs.Pod{Down: []int{1}}, all8[:4]}}
				onHosts(t, s, func(h *hosts) {
					h.waitPaired()
					h.move(1)
					set(h.prefill.Host, 2, true)
					set(h.decode.Host, 3, true)
					h.move(1)
					h.prefill.SetDown(0, false)
					h.decode.SetDown(1, false)
					set(h.prefill.Host, 2, false)
					set(h.decode.Host, 3, false)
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

// If the only ports that still work were not partners, they become so before a card gives up.
func TestTheLastWorkingPortsFindEachOther(t *testing.T) {
	for _, decodeDials := range []bool{false, true} {
		s := setup{verbs.Wiring{Plan: verbs.SubnetPerRail, Crossing: verbs.Routed, SetUp: true}, server{GPUs: all8[:1]}, server{GPUs: all8[:1]}, decodeDials, settings{AllCards: true}, cache{}}
		onHosts(t, s, func(h *hosts) {
			h.waitPaired()
			h.move(1)
			time.Sleep(time.Second)
			for rail := range all8 {
				h.prefill.SetDropping(rail, rail != 2)
				h.decode.SetDropping(rail, rail != 5)
			}
			if took := h.move(1); took >= verbs.RetryTime {
				h.t.Errorf("the request took %v, want less than a card's retry time", took)
			}
		})
	}
}

// If the only rail that works has long been failing, it is tried at once, and not after its pause.
func TestARailThatHasFailedIsTriedWhenAllOthersFail(t *testing.T) {
	for _, decodeDials := range []bool{false, true} {
		s := setup{verbs.Wiring{Plan: verbs.SubnetPerRail, Crossing: verbs.Unresolved}, server{verbs.Pod{Dropping: []int{6}}, all8[:1]}, server{GPUs: all8[:1]}, decodeDials, settings{AllCards: true}, cache{}}
		onHosts(t, s, func(h *hosts) {
			h.waitPaired()
			for range 8 {
				h.move(1)
				time.Sleep(10 * time.Second)
			}
			for rail := range all8 {
				h.prefill.SetDropping(rail, rail != 6)
			}
			if took := h.move(1); took >= verbs.RetryTime {
				h.t.Errorf("the request took %v, want less than a card's retry time", took)
			}
		})
	}
}

// With -v, this prints how long the first request of 8 ranks takes after a pause, if queue pairs take a card's
// set-up times. The time is virtual, so it leaves out the CPU's work.
func TestAnIdleLinkWakes(t *testing.T) {
	extent.Slow(t)
	for name, gpus := range map[string][]int{"same GPUs": all8, "other GPUs": {4, 5, 6, 7, 0, 1, 2, 3}} {
		for _, setUp := range []bool{true, false} {
			s := setup{Wiring: verbs.Wiring{Plan: verbs.SubnetPerRail, Crossing: verbs.Routed, SetUp: setUp}, Prefill: server{GPUs: all8}, Decode: server{GPUs: gpus}}
			onHosts(t, s, func(h *hosts) {
				h.waitPaired()
				h.move(1)
				time.Sleep(2 * time.Minute)
				if n := h.site.QueuePairs(); n > 0 {
					h.t.Fatalf("queue pairs of an idle link: got %d, want none", n)
				}
				h.site.TakeCarried()
				first := h.move(1)
				time.Sleep(time.Second)
				h.t.Logf("%s, set-up times %t: the first request takes %v, and the next one %v", name, setUp, first, h.move(1))
				h.checkDirect(2)
			})
		}
	}
}

// Where only one pair of cards has keys, as on AMD, a write waits for the stripe that is being connected between them.
func TestABusyCardDoesNotCostTheDirectPath(t *testing.T) {
	near := verbs.Pod{OnlyNear: true}
	s := setup{Wiring: verbs.Wiring{Plan: verbs.SubnetPerRail, Crossing: verbs.Routed, SetUp: true}, Prefill: server{near, []int{1}}, Decode: server{near, []int{1}}}
	onHosts(t, s, func(h *hosts) {
		h.waitPaired()
		h.move(2)
		h.checkDirect(2)
		time.Sleep(2 * time.Minute) // the link becomes idle
		h.decode.KeepBusy(1, 700*time.Millisecond)
		h.move(2)
		h.checkDirect(2)
	})
}
