package verbs_test

import (
	"testing"
	"time"

	"kvferry/transport/rdma/verbs"
)

// fourOnANode is a VM in which four GPUs have the same four nearest cards.
var fourOnANode = verbs.Pod{Hidden: true, Listed: true, ChunkBytes: 4096}

func TestGPUsThatShareTheirNearestCardsTakeOneEach(t *testing.T) {
	verbs.SkipWithoutOwnPorts(t)
	s := twins(fourOnANode)
	s.Prefill.GPUs, s.Decode.GPUs = all8[2:6], all8[2:6]
	onHosts(t, s, func(h *hosts) {
		if own, all := h.ownBytes(); all < 24*pageBytes || own != all {
			h.t.Errorf("got %d of %d direct bytes by the GPUs' own cards, want all of %d or more", own, all, 24*pageBytes)
		}
	})
}

// A GPU only prefers its own card, so the others of its group still stand in.
func TestGPUsWithOwnCardsStayDirect(t *testing.T) {
	nothing := func(*hosts) {}
	unlisted := fourOnANode
	unlisted.Listed = false
	for name, c := range map[string]struct {
		change func(*setup)
		fault  func(*hosts)
	}{
		"down from the start": {func(s *setup) { s.Decode.Down = []int{1} }, nothing},
		"down at prefill":     {func(*setup) {}, func(h *hosts) { h.prefill.SetDown(1, true) }},
		"down at decode":      {func(*setup) {}, func(h *hosts) { h.decode.SetDown(1, true) }},
		"dropping":            {func(*setup) {}, func(h *hosts) { h.decode.SetDropping(1, true) }},
		"unlike TP":           {func(s *setup) { s.Decode.GPUs = all8[:4] }, nothing},
		"prefill sees no GPU": {func(s *setup) { s.Prefill.Pod, s.Decode.GPUs = unlisted, all8[:4] }, nothing},
		"decode sees no GPU":  {func(s *setup) { s.Decode.Pod, s.Prefill.GPUs = unlisted, all8[:4] }, nothing},
	} {
		for _, crossing := range []verbs.Crossing{verbs.Silent, verbs.Unresolved, verbs.Routed} {
			t.Run(name+", "+string(crossing), func(t *testing.T) {
				shortRuns(t, "down_at_decode,_silent", "unlike_TP,_silent", "an_earlier_prefill,_silent")
				s := twins(fourOnANode)
				s.Crossing, s.Prefill.GPUs, s.Decode.GPUs = crossing, all8[:2], all8[:2]
				c.change(&s)
				onHosts(t, s, func(h *hosts) {
					h.waitPaired()
					h.move(2)
					h.site.TakeCarried()
					time.AfterFunc(time.Millisecond, func() { c.fault(h) })
					for range 2 {
						h.move(8)
						time.Sleep(time.Second)
					}
					h.checkPath("direct", "")
					direct := uint64(0)
					for _, n := range h.site.TakeCarried() {
						direct += n
					}
					if direct < 16*pageBytes {
						h.t.Errorf("got %d direct bytes, want %d or more", direct, 16*pageBytes)
					}
				})
			})
		}
	}
}
