package failures

import (
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/kv"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// Each attachment in a predecessor's place needs a new generation between the nodes, which a healthy pair shares.
func TestANeighbourThatRestartsDelaysAHealthyPairOnlyBriefly(t *testing.T) {
	for _, prefill := range []bool{false, true} {
		harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
			core, warnings := observer.New(zap.WarnLevel)
			w.Log = zap.New(core)
			w.Fate = func(string, string, *rdma.Write) mem.Fate { return mem.Fate{Delay: 5 * time.Millisecond} }
			o := harness.NewOne(w)
			healthy := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{o.P}, Decode: o.D}
			on, layout := o.B, o.DecodeLayout
			if prefill {
				on, layout = o.A, o.PrefillLayout
			}
			room := uint64(0)
			for restart := range 10 {
				neighbour := w.Attach(on, "neighbour", layout, kv.Rank{}, prefill)
				for until := time.Now().Add(300 * time.Millisecond); time.Now().Before(until); time.Sleep(5 * time.Millisecond) {
					room++
					began := time.Now()
					healthy.Complete(healthy.Carry(harness.Ask{Room: room, Length: 32}, true))
					if took := time.Since(began); took >= 200*time.Millisecond {
						t.Errorf("after restart %d, a room of the healthy pair took %v", restart, took)
					}
				}
				if err := neighbour.Detach(w.Ctx(time.Minute)); err != nil {
					t.Fatal(err)
				}
			}
			for _, line := range warnings.All() {
				t.Errorf("the log warns: %s %v", line.Message, line.ContextMap())
			}
			healthy.AtRest()
		})
	}
}
