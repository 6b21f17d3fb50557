package failures

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// One prefill engine carries rooms to two decode engines, eight at a time to each. Then the
// writes to one of them take a hundred times as long. Rooms to the other one are as fast as
// before: each peer has its own window, the limit on writes in flight.
func TestOneSlowPeerDoesNotSlowOthers(t *testing.T) {
	extent.Rare(t, "keeps five nodes busy")
	const fast, slow = 100 * time.Microsecond, 10 * time.Millisecond
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		var takes atomic.Int64 // duration of a write to the peer that becomes slow
		takes.Store(int64(fast))
		w.Fate = func(_, to string, _ *rdma.Write) mem.Fate {
			if to == "10.0.0.2" {
				return mem.Fate{Delay: time.Duration(takes.Load())}
			}
			return mem.Fate{Delay: fast}
		}
		w.Net.SetFaults(fabric.Faults{Latency: 50 * time.Microsecond})
		one := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64)
		p := w.Attach(w.Start("p", "10.0.0.1"), "p", one, kv.Rank{}, true)
		var to []*harness.Pair
		for i, name := range []string{"d", "e"} {
			m := w.Start(name, []string{"10.0.0.2", "10.0.0.3"}[i])
			to = append(to, &harness.Pair{Cluster: w, Prefill: []*harness.Engine{p}, Decode: w.Attach(m, name, one, kv.Rank{}, false)})
			if err := m.WaitPaired(w.Ctx(30*time.Second), "p", name); err != nil {
				t.Fatal(err)
			}
		}
		room := atomic.Uint64{}
		// run returns the sorted durations of the rooms to each peer.
		run := func() (took [2][]time.Duration) {
			var all sync.WaitGroup
			var mu sync.Mutex
			until := time.Now().Add(100 * time.Millisecond)
			for i, p := range to {
				for range 8 {
					all.Go(func() {
						for time.Now().Before(until) {
							q, since := harness.Ask{Room: room.Add(1), Length: 64}, time.Now()
							received := make(chan bool)
							go func() { received <- p.Receive(q).Complete }()
							if sent := p.Send(q)[0]; !<-received || !sent.Complete {
								t.Errorf("room %d: %+v", q.Room, sent)
								return
							}
							mu.Lock()
							took[i] = append(took[i], time.Since(since))
							mu.Unlock()
						}
					})
				}
			}
			all.Wait()
			for i := range took {
				slices.Sort(took[i])
			}
			return took
		}
		of := func(took []time.Duration, share float64) time.Duration {
			return took[int(share*float64(len(took)-1))].Round(10 * time.Microsecond)
		}
		run() // warm-up: a pair's first rooms wait for its readiness report
		before := run()
		takes.Store(int64(slow))
		after := run()
		for i, name := range []string{"the slow one", "the other"} {
			for j, took := range [][]time.Duration{before[i], after[i]} {
				t.Logf("%-12s %-6s %5d rooms, half within %v, 99 %% within %v", name, []string{"before", "after"}[j], len(took), of(took, 0.5), of(took, 0.99))
			}
		}
		if of(after[0], 0.5) < slow {
			t.Errorf("rooms to the slow peer take only %v: the delay has no effect", of(after[0], 0.5))
		}
		if was, is := of(before[1], 0.99), of(after[1], 0.99); is > was*11/10 || len(after[1]) < len(before[1])*9/10 {
			t.Errorf("%d rooms to the other peer take %v, want %d and %v as before", len(after[1]), is, len(before[1]), was)
		}
	})
}
