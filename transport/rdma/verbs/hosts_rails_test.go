package verbs_test

import (
	"testing"

	"kvferry/transport/rdma/verbs"
)

// On isolated rails, only a writer on the receiver's own rail can take the direct path.
func TestAReplicatedCacheStaysOnItsRail(t *testing.T) {
	const rooms, pages, ringPercentMost = 16, 8, 5
	for name, c := range map[string]cache{
		"latents-tp8-to-tp8":    {Heads: 1},
		"four-heads-tp8-to-tp8": {Heads: 4},
		"latents-tp8-to-dp8":    {Heads: 1, DecodeDP: 8},
	} {
		t.Run(name, func(t *testing.T) {
			isolated := verbs.Wiring{Plan: verbs.SubnetPerRail, Crossing: verbs.Silent}
			onHosts(t, setup{Wiring: isolated, Prefill: server{GPUs: all8}, Decode: server{GPUs: all8}, Cache: c}, func(h *hosts) {
				h.waitPaired()
				for range rooms {
					h.move(pages)
				}
				total, direct := uint64(rooms*pages*pageBytes/max(1, c.DecodeDP)), uint64(0)
				for _, n := range h.site.TakeCarried() {
					direct += n
				}
				if want := total * (100 - ringPercentMost) / 100; direct < want {
					h.t.Errorf("bytes from GPU to GPU: got %d, want at least %d", direct, want)
				}
				h.checkPath("direct", "")
			})
		})
	}
}
