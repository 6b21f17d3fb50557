package failures

import (
	"fmt"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
)

// Handshake messages are up to two seconds late, and connections time out after one second. Answers to
// earlier hellos must be ignored. Once the delays end, all pairs are ready on both sides within five
// seconds. Eight nodes suffice, because pairs are independent.
func TestLateHandshakesLeaveNoPairHalfConnected(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		w.Config = func(_ string, c *node.Config) {
			c.Links.ConnectTimeout, c.Links.RedialMax = time.Second, time.Second
		}
		w.Net.SetFaults(fabric.Faults{Latency: time.Millisecond, Jitter: 2 * time.Second})
		one, other := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 16), harness.Layout(t, harness.SmallModel(), 1, 1, 8, kv.HND, 64)
		var p, d []*harness.Engine
		var on []*harness.Member
		for n := range 8 {
			m := w.Start(fmt.Sprint("n", n), fmt.Sprintf("10.0.0.%d", 1+n))
			if on = append(on, m); n < 3 {
				p = append(p, w.Attach(m, fmt.Sprint("p", n), one, kv.Rank{}, true))
			} else {
				d = append(d, w.Attach(m, fmt.Sprint("d", n), other, kv.Rank{}, false))
			}
		}
		time.Sleep(30 * time.Second)
		w.Net.SetFaults(fabric.DefaultFaults)
		time.Sleep(2 * time.Second) // until the delayed messages have arrived
		limit := w.Ctx(5 * time.Second)
		for i := range p {
			for k := range d {
				for _, m := range []*harness.Member{on[i], on[3+k]} {
					if err := m.WaitPaired(limit, fmt.Sprint("p", i), fmt.Sprint("d", 3+k)); err != nil {
						t.Error(err)
					}
				}
			}
		}
		for i := range p {
			for k := range d {
				room := uint64(10*i + k)
				r, err := d[k].Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: room, Prefill: fmt.Sprint("p", i), Length: 16})
				if err != nil {
					t.Fatal(err)
				}
				sent := (&harness.Pair{Cluster: w, Prefill: p[i : i+1]}).Send(harness.Ask{Room: room, Length: 16})
				if got, err := r.Wait(w.Ctx(time.Minute)); err != nil || !got.Complete || !sent[0].Complete {
					t.Errorf("p%d to d%d: %+v, %v", i, 3+k, got, err)
				}
				r.Free()
			}
		}
	})
}

// Four prefill and four decode nodes exchange catalogs at the same time, so no handler may block on an
// answer. The messages of one pair are held back, and only that pair is late.
func TestConcurrentHandshakesDoNotBlockEachOther(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		one, other := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 16), harness.Layout(t, harness.SmallModel(), 1, 1, 8, kv.HND, 64)
		w.Net.SetFaults(fabric.Faults{Latency: time.Millisecond, Hold: true})
		w.Net.CutMessages("10.0.0.1", "10.0.0.5")
		var on []*harness.Member
		for n := range 8 {
			m := w.Start(fmt.Sprint("n", n), fmt.Sprintf("10.0.0.%d", 1+n))
			if on = append(on, m); n < 4 {
				w.Attach(m, fmt.Sprint("p", n), one, kv.Rank{}, true)
			} else {
				w.Attach(m, fmt.Sprint("d", n), other, kv.Rank{}, false)
			}
		}
		limit := w.Ctx(2 * time.Second)
		for p := range 4 {
			for d := 4; d < 8; d++ {
				if p == 0 && d == 4 {
					continue
				}
				if err := on[p].WaitPaired(limit, fmt.Sprint("p", p), fmt.Sprint("d", d)); err != nil {
					t.Error(err)
				}
			}
		}
		w.Net.HealAll()
		if err := on[0].WaitPaired(w.Ctx(10*time.Second), "p0", "d4"); err != nil {
			t.Error(err)
		}
	})
}
