package verbs_test

import (
	"testing"
	"time"

	"kvferry/transport/rdma/verbs"
)

// twins returns two like hosts with a rank on each GPU.
func twins(p verbs.Pod) setup {
	return setup{Wiring: verbs.Wiring{Plan: verbs.SubnetPerRail, Crossing: verbs.Routed}, Prefill: server{p, all8}, Decode: server{p, all8}}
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
	for _, c := range []struct {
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

// A GPU whose named card is not in use takes the ring, and the pair says why.
func TestANamedCardThatIsNotInUseCostsTheDirectPath(t *testing.T) {
	s := twins(verbs.Pod{Mapped: true})
	s.Prefill.GPUs, s.Decode.GPUs, s.Decode.Slow = []int{2}, []int{2}, []int{2}
	onHosts(t, s, func(h *hosts) {
		h.waitPaired()
		h.move(2)
		h.checkPath("ring", `should be near "mlx5_2", which is not in use`)
	})
}
