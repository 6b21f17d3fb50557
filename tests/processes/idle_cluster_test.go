package processes

import (
	"testing"
	"time"

	"kvferry/cmd/lab/clusterbench"
	"kvferry/tests/support/extent"
)

// The limits are five times those of docs/performance.md.
func TestEightNodesGoIdleAndWakeForARoom(t *testing.T) {
	extent.Slow(t)
	path, err := program()
	if err != nil {
		t.Fatal(err)
	}
	measure := func(nodes int, engines bool) clusterbench.Row {
		row, err := clusterbench.Measure(t.Context(), clusterbench.Config{
			Program: path, Nodes: nodes, Engines: engines, Ranks: 1, Tokens: clusterbench.PageTokens,
			Timeout: 150 * time.Second, Settle: 5 * time.Second, Idle: 5 * time.Second, Progress: func(step string) { t.Log(step) },
		})
		if err != nil {
			t.Error(err)
		}
		return row
	}
	for name, engines := range map[string]bool{"without engines": false, "with engines": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			pair := make(chan clusterbench.Row)
			go func() { pair <- measure(2, engines) }()
			eight, two := measure(8, engines), <-pair
			for what, c := range map[string]struct{ got, most float64 }{
				"percent of a core":          {eight.CPUPercent.Worst, 5},
				"MB":                         {eight.MemoryMB.Worst, 300},
				"descriptors":                {eight.Descriptors.Worst, 320},
				"links lost":                 {float64(eight.LinksLost), 0},
				"extra ms of the first room": {eight.FirstRoomMS - eight.NextRoomMS, 250},
				// Among eight, each node has at least three more peers, so keeping a descriptor for each peer
				// would exceed the limit. The limit is not 0, because gossip may have a connection open.
				"descriptors more than in a cluster of two": {eight.Descriptors.Mean - two.Descriptors.Mean, 2},
			} {
				if c.got > c.most {
					t.Errorf("%s: got %.1f, want at most %.0f", what, c.got, c.most)
				}
			}
		})
	}
}
