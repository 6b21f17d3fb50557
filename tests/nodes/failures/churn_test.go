package failures

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// Five nodes are idle for two minutes, longer than any periodic timer, and neither log nor send
// catalogs. Then one dies. The others still send no catalog, and the next room completes.
func TestNoCatalogIsResentWhenANodeDies(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		var catalogs atomic.Int64
		core, logs := observer.New(zap.InfoLevel)
		f := newFiveWith(w, func(_ string, c *node.Config) {
			c.Log = zap.New(core)
			tap(c, func(e *messages.Envelope) {
				if e.GetCatalog() != nil {
					catalogs.Add(1)
				}
			})
		})
		time.Sleep(5 * time.Second)
		logs.TakeAll()
		before := catalogs.Load()
		time.Sleep(2 * time.Minute)
		if logged := logs.TakeAll(); len(logged) > 0 || catalogs.Load() != before {
			t.Errorf("in two idle minutes: got %d catalogs and the log lines %v, want none", catalogs.Load()-before, logged)
		}
		w.Crash(f.nodes["e"])
		time.Sleep(20 * time.Second)
		if n := catalogs.Load() - before; n != 0 {
			t.Errorf("%d catalogs were sent because a node died", n)
		}
		o := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{f.engines["q"]}, Decode: f.engines["d"]}
		o.Complete(o.Carry(harness.Ask{Room: 1, Length: 64, From: "q"}, true))
	})
}

// 16 handshakes run while a node keeps attaching and detaching engines. The surviving nodes must pair.
func TestNodesMayJoinWhileEnginesChange(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		one := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 8)
		a := w.Start("a", "10.0.0.1")
		var over atomic.Bool
		var changes sync.WaitGroup
		for n := range 3 {
			changes.Go(func() {
				for !over.Load() {
					e := w.Attach(a, fmt.Sprint("p", n), one, kv.Rank{}, true)
					time.Sleep(3 * time.Millisecond)
					if err := e.Detach(w.Ctx(time.Minute)); err != nil {
						t.Error(err)
					}
				}
			})
		}
		for round := range 4 { // four nodes, four times
			var on []*harness.Member
			for n := range 4 {
				m := w.Start(fmt.Sprint("d", n), fmt.Sprintf("10.0.0.%d", 2+n))
				w.Attach(m, fmt.Sprint("d", n), one, kv.Rank{}, false)
				on = append(on, m)
			}
			time.Sleep(100 * time.Millisecond)
			if round == 3 {
				break
			}
			for _, m := range on {
				w.Crash(m)
			}
		}
		over.Store(true)
		changes.Wait()
		w.Attach(a, "p", one, kv.Rank{}, true)
		for n := range 4 {
			if err := a.WaitPaired(w.Ctx(10*time.Second), "p", fmt.Sprint("d", n)); err != nil {
				t.Error(err)
			}
		}
	})
}

// Both sides open a room together, and prefill computes for a minute before it sends. During that time,
// the only limit is the request's Wait. If Wait is too short, the room fails with a cause that says
// "wrote nothing".
func TestComputeTimeDoesNotCountAgainstWriteLimits(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		for n, wait := range []time.Duration{2 * time.Minute, 50 * time.Second} {
			room := uint64(1 + n)
			got := make(chan node.Result, 1)
			go func() {
				got <- (&harness.Pair{Cluster: w, Decode: o.D}).Receive(harness.Ask{Room: room, Length: 128, Wait: wait})
			}()
			s, err := o.P.Open(w.Ctx(time.Minute), node.SendRequest{Room: room, Tokens: 128, Wait: wait})
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			o.P.Fill(room, s.Place(), 0, 128)
			s.Chunk(128)
			r := <-got
			s.Free()
			if enough := wait > time.Minute; r.Complete != enough || !enough && !strings.Contains(r.Cause, "wrote nothing within") {
				t.Errorf("with a wait of %v decode ended with %+v", wait, r)
			}
		}
	})
}
