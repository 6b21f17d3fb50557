package rooms

import (
	"fmt"
	"testing"

	"kvferry/kv"
	"kvferry/tests/support/harness"
)

// Ranks of context parallelism hold different tokens, so a rank's pages need not begin with the prompt.
func TestEverySplitOfTheTokensArrives(t *testing.T) {
	for _, split := range []kv.Split{kv.Copies, kv.PageRanges, kv.Interleaved} {
		t.Run(fmt.Sprint(split), func(t *testing.T) {
			harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
				from := harness.LayoutOf(t, kv.Deployment{Model: harness.SmallModel(), TP: 1, PP: 1, CP: 3, Split: split, PageTokens: 16, Layout: kv.NHD}, 32)
				to := harness.Layout(t, harness.SmallModel(), 2, 1, 8, kv.HND, 64)
				p, d := w.Start("p", "10.0.0.1"), w.Start("d", "10.0.0.2")
				both := &harness.Instances{Cluster: w, Prefill: w.AttachInstance("p", from, true, p), Decode: w.AttachInstance("d", to, false, d)}
				for room, ask := range []harness.Ask{{Length: 200}, {Length: 200, Prefix: 90}, {Length: 20}, {Length: 49, Prefix: 48}} {
					ask.Room = uint64(room + 1)
					both.Completes(ask)
				}
				both.AtRest()
			})
		})
	}
}
