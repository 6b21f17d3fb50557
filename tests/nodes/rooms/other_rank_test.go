package rooms

import (
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// A router may send a room's next attempt to another prefill DP rank while decode has half of the
// prompt. Every remaining byte must come from the new rank, and the old rank must free everything.
func TestTheNextAttemptMayUseAnotherRank(t *testing.T) {
	const length, prefix = 83, 40
	for name, sent := range map[string]uint64{"not begun": 0, "in the middle": 50, "complete": length} {
		for order, prefillFirst := range map[string]bool{"decode first": false, "prefill first": true} {
			t.Run(name+", "+order, func(t *testing.T) {
				harness.Test(t, func(t *testing.T, w *harness.Cluster) {
					deployment := kv.Deployment{Model: harness.SmallModel(), TP: 1, PP: 1, DP: 2, PageTokens: 16, Layout: kv.NHD, MetaRows: 32, MetaRowBytes: 64}
					from, reasons := deployment.Instance(64)
					if len(reasons) > 0 {
						t.Fatal(reasons)
					}
					p := w.AttachInstance("p", from, true, w.Start("p0", "10.0.0.1"), w.Start("p1", "10.0.0.2"))
					at := w.Start("d", "10.0.0.3")
					d := w.AttachInstance("d", harness.Layout(t, harness.SmallModel(), 1, 1, 8, kv.HND, 128), false, at)[0]
					if err := at.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
						t.Fatal(err)
					}
					receive := func(attempt uint32, prefix uint64) *node.Receive {
						r, err := d.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{
							Room: 1, Attempt: attempt, Prefill: "p", PrefillDP: int(attempt), Prefix: prefix, Length: length,
						})
						if err != nil {
							t.Fatal(err)
						}
						return r
					}
					// Each rank writes its own pattern.
					send := func(attempt uint32, to uint64) *node.Send {
						s, err := p[attempt].Prefill.Open(w.Ctx(time.Minute), node.SendRequest{Room: 1, Attempt: attempt, Tokens: length})
						if err != nil {
							t.Fatal(err)
						}
						p[attempt].Fill(100+uint64(attempt), s.Place(), 0, length)
						if to > 0 {
							s.Chunk(to)
						}
						return s
					}

					old, oldSend := receive(0, 0), send(0, sent)
					time.Sleep(time.Second)

					var r *node.Receive
					var s *node.Send
					if prefillFirst {
						s = send(1, length)
						time.Sleep(100 * time.Millisecond)
						r = receive(1, prefix)
					} else {
						r = receive(1, prefix)
						time.Sleep(100 * time.Millisecond)
						s = send(1, length)
					}
					d.Fill(200, r.Place(), 0, prefix) // decode's cached prefix
					if got, err := r.Wait(w.Ctx(10 * time.Second)); err != nil || !got.Complete {
						t.Fatalf("the second attempt: %+v, %v", got, err)
					}
					d.Check(101, r.Place(), prefix, length)
					d.Check(200, r.Place(), 0, prefix)

					for side, wait := range map[string]func() (node.Result, error){
						"decode":  func() (node.Result, error) { return old.Wait(w.Ctx(time.Second)) },
						"prefill": func() (node.Result, error) { return oldSend.Wait(w.Ctx(time.Second)) },
					} {
						if got, err := wait(); err != nil || got.Complete != (sent == length) {
							t.Errorf("the first attempt, %s: %+v, %v", side, got, err)
						}
					}
					old.Free()
					oldSend.Free()
					time.Sleep(time.Second)
					if h, err := p[0].Prefill.Holding(w.Ctx(time.Second)); err != nil || h.PagesFree != h.PagesTotal || h.RowsFree != h.RowsTotal {
						t.Errorf("the old rank holds %+v, %v", h, err)
					}
					if got, err := s.Wait(w.Ctx(time.Second)); err != nil || !got.Complete {
						t.Errorf("the new rank: %+v, %v", got, err)
					}
					s.Free()
					r.Free()
					(&harness.Instances{Cluster: w, Prefill: p, Decode: []*harness.Engine{d}}).AtRest()
				})
			})
		}
	}
}
