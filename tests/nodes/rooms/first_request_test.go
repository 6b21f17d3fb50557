package rooms

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// grantCounter counts every grant that was ever given.
type grantCounter struct {
	rdma.Provider
	given *atomic.Int64
}

func (g grantCounter) Grant(grant rdma.Grant) error {
	g.given.Add(1)
	return g.Provider.Grant(grant)
}

// counted makes the nodes of a cluster count their grants.
func counted(w *harness.Cluster) *atomic.Int64 {
	var given atomic.Int64
	w.Config = func(_ string, c *node.Config) {
		for n, p := range c.Embed.Providers {
			c.Embed.Providers[n] = grantCounter{p, &given}
		}
	}
	return &given
}

// stages returns a layout of SmallModel with the given layers and pipeline stages, TP 1 and 16-token
// pages.
func stages(t *testing.T, layers, pp int) *kv.Instance {
	t.Helper()
	m := harness.SmallModel()
	for n := range m.Components {
		m.Components[n].Layers = nil
		for l := range layers {
			m.Components[n].Layers = append(m.Components[n].Layers, l)
		}
	}
	return harness.Layout(t, m, 1, pp, 16, kv.NHD, 8)
}

// empty removes all tensors from an engine and keeps its metadata rows.
func empty(e *kv.Engine) {
	e.Shards = nil
	e.Meta.Offset = 0
	e.RegionBytes = []uint64{e.Meta.RowBytes * uint64(e.Meta.Rows)}
}

// Every node reports mismatched layers and empty engines, by field, as soon as both sides are attached.
// A request gets no grant, and its pages are freed.
func TestLayerMismatchesAreReportedBeforeTheFirstRequest(t *testing.T) {
	for _, tc := range []struct {
		name  string
		spoil func(t *testing.T) (prefill, decode *kv.Instance)
		field string
		text  string
	}{
		{"a prefill stage has layers that decode lacks", func(t *testing.T) (*kv.Instance, *kv.Instance) {
			return stages(t, 4, 2), stages(t, 3, 1)
		}, "layers", "decode holds layers 0-2 of `k`, prefill stage 1 (tp 0) sends 3: start decode with all 4 layers"},
		{"decode has layers that no prefill stage has", func(t *testing.T) (*kv.Instance, *kv.Instance) {
			return stages(t, 3, 2), stages(t, 4, 1)
		}, "layers", "prefill holds layers 0-2 of `k`, decode stage 0 (tp 0) needs 3: start prefill with all 4 layers"},
		{"a prefill stage has other layers than it declares", func(t *testing.T) (*kv.Instance, *kv.Instance) {
			p := stages(t, 4, 2)
			for k := range p.Engines[1].Shards {
				p.Engines[1].Shards[k].Layers[0].Layer = 1 // the stage holds layers 1 and 3, and no stage holds 2
			}
			return p, stages(t, 4, 1)
		}, "layers", "prefill holds layers 0-1,3 of `k`, decode stage 0 (tp 0) needs 2"},
		{"the prefill engine holds no tensor", func(t *testing.T) (*kv.Instance, *kv.Instance) {
			p := stages(t, 3, 1)
			empty(&p.Engines[0])
			return p, stages(t, 3, 1)
		}, "layers", "prefill holds nothing of `k`, decode stage 0 (tp 0) needs layers 0-2: start prefill with all 3 layers"},
		{"a prefill stage holds no tensor", func(t *testing.T) (*kv.Instance, *kv.Instance) {
			p := stages(t, 4, 2)
			empty(&p.Engines[1])
			return p, stages(t, 4, 1)
		}, "layers", "prefill holds layers 0-1 of `k`, decode stage 0 (tp 0) needs 2-3"},
		{"the decode engine holds no tensor", func(t *testing.T) (*kv.Instance, *kv.Instance) {
			d := stages(t, 3, 1)
			empty(&d.Engines[0])
			return stages(t, 3, 1), d
		}, "layers", "decode holds nothing of `k`, prefill stage 0 (tp 0) sends layers 0-2: start decode with all 3 layers"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // unlike with harness.Test, make test runs every case
				w := harness.NewCluster(t)
				defer w.Close()
				given := counted(w)
				p, d := tc.spoil(t)
				senders, on := w.AttachAll("p", p, 1, true)
				receivers, there := w.AttachAll("d", d, 5, false)
				for _, m := range append(on, there...) {
					err := m.WaitPaired(w.Ctx(10*time.Second), "p", "d")
					if err == nil || !strings.Contains(err.Error(), "mismatched") || !strings.Contains(err.Error(), tc.text) {
						t.Errorf("%s: paired with %v, want a mismatch and %q", m.Self(), err, tc.text)
					}
					status, err := m.Status(w.Ctx(time.Second))
					if err != nil {
						t.Error(err)
					}
					if fields := refused(status, "p", "d"); !strings.Contains(fields, tc.field+" ") {
						t.Errorf("%s: reasons are about %q, want %s", m.Self(), fields, tc.field)
					}
				}

				// Decode refuses a request at once, with the reason. Prefill does not know which decode instance a room
				// is for, so its room expires.
				var ends []node.Result
				for _, e := range senders {
					s, err := e.Prefill.Open(w.Ctx(time.Minute), node.SendRequest{Room: 1, Tokens: 20, Wait: 5 * time.Second})
					if err != nil { // a refusal is fine too
						t.Logf("prefill opens no room: %v", err)
						continue
					}
					s.Chunk(20)
					end, err := s.Wait(w.Ctx(time.Minute))
					s.Free()
					if err != nil {
						t.Errorf("send: %v", err)
					}
					ends = append(ends, end)
				}
				for _, e := range receivers {
					since := time.Now()
					_, err := e.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Length: 20, Wait: 5 * time.Second})
					var refused *actors.RefusedError
					if !errors.As(err, &refused) || refused.Kind != messages.CauseKind_CAUSE_NOT_PAIRED || !strings.Contains(refused.Text, tc.text) {
						t.Errorf("decode: got %v, want it refused as not paired, with %q", err, tc.text)
					}
					if took := time.Since(since); took > time.Second {
						t.Errorf("decode refused after %v", took)
					}
				}
				for _, end := range ends {
					if end.Complete || end.Kind != messages.CauseKind_CAUSE_EXPIRED || end.Bytes > 0 {
						t.Errorf("a request ended with %+v, want it to expire with no byte moved", end)
					}
				}
				if n := given.Load(); n != 0 {
					t.Errorf("%d grants were given, want none", n)
				}
				(&harness.Pair{Cluster: w, Prefill: senders, Decode: receivers[0]}).AtRest()
			})
		})
	}
}

// An invalid engine is not attached, so no peer learns of it.
func TestAShardWithoutLayersIsRefusedAtAttach(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		l := stages(t, 3, 1)
		l.Engines[0].Shards[1].Layers = nil
		memory, err := rdma.NewMemory("p-0", l.Engines[0].RegionBytes[0])
		if err != nil {
			t.Error(err)
			return
		}
		defer memory.Close()
		a := w.Start("a", "10.0.0.1")
		_, there := w.AttachAll("d", stages(t, 3, 1), 5, false)
		_, err = a.AttachPrefill(w.Ctx(10*time.Second), node.EngineConfig{Instance: "p", Layout: l, Memory: []*rdma.Memory{memory}})
		if want := `component "v": layers is 0, want 1 to`; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("attached with %v, want %q", err, want)
		}
		if err := there[0].WaitPaired(w.Ctx(5*time.Second), "p", "d"); err == nil || !strings.Contains(err.Error(), "at least one of the two instances has no known engine") {
			t.Errorf("paired with %v, want no engine of p to be known", err)
		}
	})
}

// refused returns the fields named by a pair's mismatch reasons, each followed by a space.
func refused(s node.Status, prefill, decode string) string {
	var fields string
	for _, p := range s.Pairs {
		for _, r := range p.Reasons {
			if p.Prefill == prefill && p.Decode == decode {
				fields += r.GetField() + " "
			}
		}
	}
	return fields
}

// A rank without tensors is valid if the other ranks hold them all. As the last stage, it writes only
// the metadata row.
func TestARankWithoutTensorsIsAllowedIfOthersHoldThemAll(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		p := stages(t, 3, 2)
		whole := stages(t, 3, 1)
		first := whole.Engines[0]
		first.Rank = p.Engines[0].Rank
		p.Engines[0] = first
		empty(&p.Engines[1])
		senders, on := w.AttachAll("p", p, 1, true)
		receivers, there := w.AttachAll("d", stages(t, 3, 1), 5, false)
		for _, m := range append(on, there...) {
			if err := m.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
				t.Error(err)
			}
		}
		q := &harness.Pair{Cluster: w, Prefill: senders, Decode: receivers[0], Nodes: append(on, there...)}
		sent, received := q.Carry(harness.Ask{Room: 1, Length: 40}, false)
		q.Complete(sent, received)
		if sent[1].Excused || sent[1].Bytes == 0 || sent[1].Bytes >= sent[0].Bytes {
			t.Errorf("the stages sent %+v, want the second to write the metadata row alone", sent)
		}
		q.AtRest()
	})
}

// Decode opens a room before the prefill instance is complete. The room fails as soon as the mismatch is
// known, without waiting for its timeout.
func TestARoomEndsWhenItsPairDoesNotFit(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		receivers, _ := w.AttachAll("d", stages(t, 3, 1), 5, false)
		r, err := receivers[0].Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Length: 20, Wait: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		senders, _ := w.AttachAll("p", stages(t, 4, 2), 1, true)
		end, err := r.Wait(w.Ctx(10 * time.Second))
		if err != nil || end.Complete || end.Kind != messages.CauseKind_CAUSE_NOT_PAIRED || !strings.Contains(end.Cause, "prefill stage 1 (tp 0) sends 3") {
			t.Errorf("the room ended with %+v, %v, want it not paired, with the reason", end, err)
		}
		r.Free()

		// Rooms work once a matching instance replaces the mismatched one.
		for _, e := range senders {
			if err := e.Prefill.Detach(w.Ctx(time.Minute)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second)
		m := w.Start("p-again", "10.0.0.4")
		p := w.Attach(m, "p", stages(t, 3, 1), kv.Rank{}, true)
		if err := m.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		(&harness.Pair{Cluster: w, Prefill: []*harness.Engine{p}, Decode: receivers[0]}).Complete((&harness.Pair{Cluster: w, Prefill: []*harness.Engine{p}, Decode: receivers[0]}).Carry(harness.Ask{Room: 2, Length: 40}, true))
	})
}

// An instance is complete with one engine, and a second engine attaches under its name with another
// layout. The pair becomes ready without the second engine, whose rooms fail with the reason.
func TestAnInconsistentEngineFailsOnlyItsOwnRooms(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		m := w.Start("d", "10.0.0.5")
		whole := stages(t, 3, 1)
		member := w.Attach(m, "d", whole, whole.Engines[0].Rank, false)
		two := stages(t, 3, 2)
		other := w.Attach(m, "d", two, two.Engines[1].Rank, false)
		senders, on := w.AttachAll("p", whole, 1, true)
		for _, m := range append(on, m) {
			if err := m.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
				t.Fatal(err)
			}
		}
		r, err := other.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Length: 20, Wait: time.Hour})
		if err == nil {
			end, late := r.Wait(w.Ctx(10 * time.Second))
			r.Free()
			err = errors.Join(late, errors.New(end.Cause))
		}
		if !strings.Contains(err.Error(), "the roster of d does not have d(dp 0 pp 1 cp 0 tp 0)") {
			t.Errorf("the inconsistent engine's room: got %v, want an error that says why the engine is not paired", err)
		}
		q := &harness.Pair{Cluster: w, Prefill: senders, Decode: member, Nodes: append(on, m)}
		q.Complete(q.Carry(harness.Ask{Room: 2, Length: 40}, false))
		q.AtRest()
	})
}
