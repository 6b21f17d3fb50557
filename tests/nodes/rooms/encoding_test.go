package rooms

import (
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// An abort reason is truncated and made valid UTF-8, so that its message can always be sent. The other
// side sees the abort at once, and later rooms of the pair are unaffected.
func TestAnyAbortReasonReachesTheOtherSide(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		p := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{o.P}, Decode: o.D}
		for n, reason := range []string{strings.Repeat("é", 5<<19), "gone \xff\xfe", "gone" + strings.Repeat("\xe2\x82", 1<<20)} {
			for k, side := range []string{"decode", "prefill"} {
				room := uint64(10*n + k)
				r, s := o.Recv(room, 128), o.Open(room, 128)
				s.Chunk(64)
				time.Sleep(100 * time.Millisecond)
				since := time.Now()
				if side == "decode" {
					r.Abort(reason)
				} else {
					s.Abort(reason)
				}
				for _, wait := range []func() (node.Result, error){
					func() (node.Result, error) { return r.Wait(w.Ctx(time.Minute)) },
					func() (node.Result, error) { return s.Wait(w.Ctx(time.Minute)) },
				} {
					got, err := wait()
					if err != nil || got.Complete || len(got.Cause) < 4 || got.Cause[:4] != strings.ToValidUTF8(reason, "?")[:4] {
						t.Errorf("reason %d of %s: ended with %.100q, %v", n, side, got.Cause, err)
					}
				}
				if took := time.Since(since); took > 50*time.Millisecond {
					t.Errorf("reason %d of %s: the room ended after %v", n, side, took)
				}
				r.Free()
				s.Free()
			}
			p.Complete(p.Carry(harness.Ask{Room: uint64(100 + n), Length: 64}, true))
		}
		p.AtRest()
	})
}

// An engine with such a model could not be announced to other nodes.
func TestAModelIDWithInvalidUTF8IsRefused(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		a := w.Start("a", "10.0.0.1")
		l := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 8)
		l.Model.ID = "small\xff"
		memory, err := rdma.NewMemory("p-0", l.Engines[0].RegionBytes[0])
		if err != nil {
			t.Fatal(err)
		}
		defer memory.Close()
		_, err = a.AttachPrefill(w.Ctx(10*time.Second), node.EngineConfig{Instance: "p", Layout: l, Memory: []*rdma.Memory{memory}})
		if err == nil || !strings.Contains(err.Error(), "model") {
			t.Errorf("attached with %v, want it refused for the name of its model", err)
		}
	})
}
