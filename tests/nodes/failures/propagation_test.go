package failures

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// Eight transfers to one decode instance stall. They fail at the Progress limit and leak nothing, while
// rooms to another instance keep their rate.
func TestStalledTransfersFailWithoutDelayingOthers(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		f := newFiveWith(w, func(_ string, c *node.Config) { c.Rooms.Standstill = time.Second })
		q, d, e := f.engines["q"], f.engines["d"], f.engines["e"]
		free := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{q}, Decode: e}
		rate := func(first, rooms int) time.Duration {
			since := time.Now()
			for n := range rooms {
				free.Complete(free.Carry(harness.Ask{Room: uint64(first + n), Length: 32, From: "q"}, true))
			}
			return time.Since(since) / time.Duration(rooms)
		}
		base := rate(1000, 10)
		f.stalled.Store(f.nodes["d"].Host, time.Now().Add(time.Hour))
		stuck := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{q}, Decode: d}
		since := time.Now()
		var ends sync.WaitGroup
		for n := range 8 {
			ends.Go(func() {
				sent, received := stuck.Carry(harness.Ask{Room: uint64(1 + n), Length: 32, From: "q"}, true)
				for _, r := range append(sent, received) {
					if r.Complete || r.Kind != messages.CauseKind_CAUSE_NO_PROGRESS {
						t.Errorf("a stalled room ended with %+v", r)
					}
				}
				if took := time.Since(since); took > 1500*time.Millisecond {
					t.Errorf("a stalled room ended after %v, want at most 1.5s", took)
				}
			})
		}
		if now := rate(2000, 200); now > base*10/9 {
			t.Errorf("an unrelated room takes %v, want about %v as before", now, base)
		}
		ends.Wait()
		f.stalled.Clear()
		free.AtRest()
		stuck.AtRest()
	})
}

// The path from prefill to one of four decode ranks breaks during a room. All five engines fail within a
// second of each other, with the same cause.
func TestAFailureOfOneReceiverReachesAll(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		w.Fate = func(string, string, *rdma.Write) mem.Fate { return mem.Fate{Delay: 5 * time.Millisecond} }
		w.Config = func(_ string, c *node.Config) { c.Rooms.WriteBytes = 512 }
		from, to := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64), harness.Layout(t, harness.SmallModel(), 4, 1, 16, kv.NHD, 64)
		p, on := w.AttachAll("p", from, 1, true)
		d, at := w.AttachAll("d", to, 2, false)
		for _, m := range append(on, at...) {
			if err := m.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
				t.Fatal(err)
			}
		}
		o := &harness.Instances{Cluster: w, Prefill: p, Decode: d}
		type end struct {
			node.Result
			at time.Time
		}
		ends := make(chan end, 5)
		for n := range d {
			go func() {
				got := (&harness.Pair{Cluster: w, Decode: d[n]}).Receive(harness.Ask{Room: 1, Length: 512})
				ends <- end{got, time.Now()}
			}()
		}
		go func() {
			sent := (&harness.Pair{Cluster: w, Prefill: p}).Send(harness.Ask{Room: 1, Length: 512})
			ends <- end{sent[0], time.Now()}
		}()
		time.Sleep(100 * time.Millisecond)
		w.Net.Cut(on[0].Host, at[3].Host)
		w.Data.Cut(on[0].Host, at[3].Host)
		var first end
		for n := range 5 {
			e := <-ends
			if n == 0 {
				first = e
			}
			if e.Complete || e.Cause != first.Cause || e.at.Sub(first.at) > time.Second {
				t.Errorf("a caller ended %v after the first with %+v, want %q", e.at.Sub(first.at), e.Result, first.Cause)
			}
		}
		t.Log(first.Cause)
		w.Net.HealAll()
		w.Data.Heal(on[0].Host, at[3].Host)
		o.AtRest()
	})
}

// A node with 16 engines crashes, and the paired engine gets one EngineLost for each. After the node
// restarts, no report about its previous incarnation fails a room.
func TestEachEngineOfADeadNodeIsReportedLostOnce(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		lost := &tally{}
		w.Config = func(host string, c *node.Config) {
			if host != "10.0.0.1" {
				return
			}
			c.Embed.Base = append(c.Embed.Base, actor.WithReceiverMiddleware(func(next actor.ReceiverFunc) actor.ReceiverFunc {
				return func(ctx actor.ReceiverContext, e *actor.MessageEnvelope) {
					if m, ok := e.Message.(*actors.EngineLost); ok && m.Engine.Instance == "d" && harness.EngineActor("p")(ctx.Self().GetId()) {
						lost.add(m.Engine.String())
					}
					next(ctx, e)
				}
			}))
		}
		from, to := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64), harness.Layout(t, harness.SmallModel(), 16, 1, 16, kv.NHD, 64)
		a, b := w.Start("a", "10.0.0.1"), w.Start("b", "10.0.0.2")
		o := &harness.Instances{Cluster: w, Prefill: w.AttachInstance("p", from, true, a), Decode: w.AttachInstance("d", to, false, b)}
		paired := func() {
			t.Helper()
			if err := a.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
				t.Fatal(err)
			}
		}
		paired()
		o.Completes(harness.Ask{Room: 1, Length: 40})
		for _, d := range o.Decode {
			if _, err := d.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 2, Prefill: "p", Length: 40}); err != nil {
				t.Fatal(err)
			}
		}
		time.AfterFunc(time.Second, func() { w.Crash(b) })
		since := time.Now()
		if got := (&harness.Pair{Cluster: w, Prefill: o.Prefill}).SendHalf(harness.Ask{Room: 2, Length: 40}); got.Complete || !strings.Contains(got.Cause, "b#") || time.Since(since) > time.Second+harness.NoticedWithin {
			t.Errorf("the room ended with %+v after %v", got, time.Since(since))
		}
		b = w.Start("b", "10.0.0.2")
		o.Decode = w.AttachInstance("d", to, false, b)
		paired()
		o.Completes(harness.Ask{Room: 3, Length: 40})
		time.Sleep(time.Minute)
		o.Completes(harness.Ask{Room: 4, Length: 40})
		if len(lost.n) != 16 {
			t.Errorf("%d engines were lost, want 16", len(lost.n))
		}
		for engine, n := range lost.n {
			if n != 1 {
				t.Errorf("%s was lost %d times", engine, n)
			}
		}
		o.AtRest()
	})
}
