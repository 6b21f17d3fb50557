package rooms

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// Two nodes attach the same rank at the same moment, and only one engine may serve. The other attach
// fails with an error that names the winner. If the nodes meet only later, the losing engine stops.
func TestOnlyOneOfTwoConcurrentAttachesWins(t *testing.T) {
	for _, met := range []bool{true, false} {
		t.Run(fmt.Sprintf("met %v", met), func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				on := []*harness.Member{w.Start("a", "10.0.0.1"), w.Start("b", "10.0.0.2")}
				if met {
					time.Sleep(2 * time.Second)
				} else {
					w.Net.Cut(on[0].Host, on[1].Host)
				}
				layout := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 8)
				engines, errs := make([]*node.Decode, 2), make([]error, 2)
				var attaching sync.WaitGroup
				for i, m := range on {
					c := node.EngineConfig{Instance: "d", Layout: layout}
					for _, n := range layout.Engines[0].RegionBytes {
						memory, err := rdma.NewMemory("d", n)
						if err != nil {
							t.Fatal(err)
						}
						t.Cleanup(func() { memory.Close() })
						c.Memory = append(c.Memory, memory)
					}
					attaching.Go(func() { engines[i], errs[i] = m.AttachDecode(w.Ctx(10*time.Second), c) })
				}
				attaching.Wait()
				if !met {
					w.Net.HealAll()
					time.Sleep(8 * time.Second)
				}
				serve := 0
				for i, e := range engines {
					err := errs[i]
					if err == nil {
						_, err = e.Holding(w.Ctx(time.Second))
					}
					switch {
					case err == nil:
						serve++
					case met && !strings.Contains(err.Error(), "its place is held by d("):
						t.Errorf("%s: got %v, want an error that names the winner", on[i].Self(), err)
					}
				}
				if serve != 1 {
					t.Errorf("%d engines serve, want one: %v", serve, errs)
				}
			})
		})
	}
}
