package failures

import (
	"strings"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors/observe"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/tests/support/harness"
)

// A prefill server with more ranks than decode's ring has slots stands still. Another server's rooms go on.
func TestAStoppedServerDoesNotBlockThePeersOfItsDecodeEngine(t *testing.T) {
	harness.TestLossIn(t, []harness.Mode{harness.Ring}, func(t *testing.T, w *harness.Cluster) {
		layout := func(tp int) *kv.Instance { return harness.Layout(t, harness.ModelOf(2, 8, 64), tp, 1, 16, kv.NHD, 64) }
		nodes := []*harness.Member{w.Start("a", "10.0.0.1"), w.Start("b", "10.0.0.2"), w.Start("c", "10.0.0.3")}
		healthy := &harness.Pair{Cluster: w, Nodes: nodes[1:], Prefill: w.AttachInstance("p", layout(1), true, nodes[1])}
		healthy.Decode = w.Attach(nodes[2], "d", layout(1), kv.Rank{}, false)
		stopped := &harness.Pair{Cluster: w, Prefill: w.AttachInstance("stopped", layout(8), true, nodes[0]), Decode: healthy.Decode}
		healthy.Wait()
		for _, e := range stopped.Prefill {
			e.Stop(true)
		}
		time.AfterFunc(6*time.Minute, func() {
			for _, e := range stopped.Prefill {
				e.Stop(false)
			}
		})
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_, got := stopped.Carry(harness.Ask{Room: 1, Length: 200, From: "stopped", Wait: 10 * time.Minute}, true)
			if got.Kind != messages.CauseKind_CAUSE_NO_PROGRESS || !strings.Contains(got.Cause, "engine stopped") {
				t.Errorf("got %+v, want no progress because of the stopped server", got)
			}
		}()
		time.Sleep(5 * time.Second)
		began := time.Now()
		if healthy.Complete(healthy.Carry(harness.Ask{Room: 2, Length: 200}, true)); time.Since(began) > 5*time.Second {
			t.Errorf("the healthy server's room has waited for %v of virtual time", time.Since(began))
		}
		rooms := waitsOf(nodes[0], "stopped")
		for _, want := range []string{"to copy into its ring", "; stopped holds 3 of 4"} {
			if !strings.Contains(rooms, want) {
				t.Errorf("got the rooms %s, want one that waits for %q", rooms, want)
			}
		}
		<-ended
		stopped.AtRest()
	})
}

// waitsOf returns what the rooms of an instance wait for, one in each line.
func waitsOf(m *harness.Member, instance string) (text string) {
	all := engine.Selection{Match: func(messages.RoomID, engine.Label, engine.Holder) bool { return true }, Limit: 10}
	system, reply := m.Fabric.System(), make(chan *engine.Inspection, 1)
	for _, bucket := range system.ProcessRegistry.LocalPIDs.LocalPIDs {
		for _, id := range bucket.Keys() {
			if harness.EngineActor(instance)(id) {
				system.Root.Send(actor.NewPID(m.Fabric.Address(), id), &observe.Inspect{Selection: all, Reply: func(in *engine.Inspection) { reply <- in }})
				for _, live := range (<-reply).Requests {
					text += live.WaitsFor + "\n"
				}
			}
		}
	}
	return text
}
