package rooms

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// Ranks have no ports of their own. Eight ranks on two nodes and 16 DP ranks on one node both pair and
// serve their first request. While a rank is missing, the error counts the ranks present.
func TestEveryRankIsReachedThroughItsNode(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		decode := harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64)
		d := w.AttachInstance("d", decode, false, w.Start("d", "10.0.0.1"))
		for n, c := range []struct {
			deployment kv.Deployment
			nodes      int
		}{
			{kv.Deployment{TP: 8, PP: 1, DP: 1}, 2},
			{kv.Deployment{TP: 1, PP: 1, DP: 16}, 1},
		} {
			name := fmt.Sprint("p", n)
			l := c.deployment
			l.Model, l.PageTokens, l.Layout, l.MetaRows, l.MetaRowBytes = harness.SmallModel(), 16, kv.NHD, 32, 64
			all, reasons := l.Instance(64)
			if len(reasons) > 0 {
				t.Fatal(reasons)
			}
			var on []*harness.Member
			for i := range c.nodes {
				on = append(on, w.Start(fmt.Sprint(name, "-", i), fmt.Sprintf("10.0.0.%d", 2+2*n+i)))
			}
			var p []*harness.Engine
			for i := range all.Engines {
				if i == len(all.Engines)-1 {
					want := fmt.Sprintf("%d of %d prefill engines", i, i+1)
					if err := on[0].WaitPaired(w.Ctx(2*time.Second), name, "d"); err == nil || !strings.Contains(err.Error(), want) {
						t.Errorf("%s without its last rank: %v, want %q", name, err, want)
					}
				}
				p = append(p, w.Attach(on[i%len(on)], name, all, all.Engines[i].Rank, true))
			}
			if err := on[0].WaitPaired(w.Ctx(2*time.Second), name, "d"); err != nil {
				t.Error(err)
			}
			dp := l.DP - 1 // the last DP rank
			part := p[dp*l.TP:]
			room := uint64(1 + n)
			r, err := d[0].Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: room, Prefill: name, PrefillDP: dp, Length: 64})
			if err != nil {
				t.Fatal(err)
			}
			for _, s := range (&harness.Pair{Cluster: w, Prefill: part}).Send(harness.Ask{Room: room, Length: 64}) {
				if !s.Complete {
					t.Errorf("%s: %s", name, s.Cause)
				}
			}
			if got, err := r.Wait(w.Ctx(time.Minute)); err != nil || !got.Complete {
				t.Errorf("%s: decode: %+v, %v", name, got, err)
			}
			d[0].Check(room, r.Place(), 0, 64)
			r.Free()
		}
	})
}

// Ranks start a second apart, and decode opens a room as soon as it is up. While prefill is incomplete,
// WaitPaired reports how many ranks are present. The pair is ready within two seconds of the last start,
// and the early room completes.
func TestAnyStartOrderEndsReady(t *testing.T) {
	for _, order := range []string{"decode first", "prefill first", "decode in between"} {
		t.Run(order, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				from, to := harness.Layout(t, harness.SmallModel(), 4, 2, 16, kv.NHD, 64), harness.Layout(t, harness.SmallModel(), 1, 1, 8, kv.HND, 128)
				o := &harness.Instances{Cluster: w}
				var at *harness.Member
				asked := make(chan node.Result, 1)
				begin := func() {
					at = w.Start("d", "10.0.0.5")
					o.Decode = w.AttachInstance("d", to, false, at)
					go func() {
						asked <- (&harness.Pair{Cluster: w, Decode: o.Decode[0]}).Receive(harness.Ask{Room: 1, Length: 64, Wait: time.Minute})
					}()
				}
				var on []*harness.Member
				for n, e := range from.Engines {
					if n == map[string]int{"decode first": 0, "decode in between": 3}[order] && order != "prefill first" {
						begin()
					}
					if n%2 == 0 {
						on = append(on, w.Start(fmt.Sprint("p", n/2), fmt.Sprintf("10.0.0.%d", 1+n/2)))
					}
					o.Prefill = append(o.Prefill, w.Attach(on[len(on)-1], "p", from, e.Rank, true))
					time.Sleep(time.Second)
					if want := fmt.Sprintf("%d of 8 prefill engines", n+1); at != nil && n < 7 {
						if err := at.WaitPaired(w.Ctx(100*time.Millisecond), "p", "d"); err == nil || !strings.Contains(err.Error(), want) {
							t.Errorf("after %d ranks: %v, want %q", n+1, err, want)
						}
					}
				}
				if at == nil {
					begin()
				}
				for _, m := range append(on, at) {
					if err := m.WaitPaired(w.Ctx(2*time.Second), "p", "d"); err != nil {
						t.Error(err)
					}
				}
				for _, s := range (&harness.Pair{Cluster: w, Prefill: o.Prefill}).Send(harness.Ask{Room: 1, Length: 64}) {
					if !s.Complete {
						t.Error(s.Cause)
					}
				}
				if got := <-asked; !got.Complete {
					t.Errorf("the early room: %s", got.Cause)
				}
			})
		})
	}
}

// A pool has 8 pages. A request for 9 is refused at once with both numbers, and 20 requests for 4 are
// served in turn. Then 300 more rooms run, enough to reveal a leak that affects only one room in a
// hundred. A busy loop would hang the test, because it stops virtual time.
func TestAFullPoolServesRequestsInTurn(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		a, b := w.Start("a", "10.0.0.1"), w.Start("b", "10.0.0.2")
		p := w.AttachInstance("p", harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 64), true, a)
		d := w.AttachInstance("d", harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 8), false, b)
		if err := b.WaitPaired(w.Ctx(30*time.Second), "p", "d"); err != nil {
			t.Fatal(err)
		}
		o := &harness.Pair{Cluster: w, Prefill: p, Decode: d[0]}
		since := time.Now()
		_, err := d[0].Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Length: 9 * 16})
		var refused *actors.RefusedError
		if !errors.As(err, &refused) || refused.Kind != messages.CauseKind_CAUSE_NO_CAPACITY || !strings.Contains(refused.Text, "9 pages") || !strings.Contains(refused.Text, "8") {
			t.Errorf("9 pages of 8: %v, want it refused with both numbers", err)
		}
		if took := time.Since(since); took > time.Millisecond {
			t.Errorf("it was refused after %v", took)
		}
		var all sync.WaitGroup
		for n := range 20 {
			all.Go(func() { o.Complete(o.Carry(harness.Ask{Room: uint64(10 + n), Length: 4 * 16}, n%2 == 0)) })
		}
		all.Wait()
		for n := range 2 {
			all.Go(func() {
				for k := range 150 {
					o.Complete(o.Carry(harness.Ask{Room: uint64(1000*(n+1) + k), Length: 3 * 16}, true))
				}
			})
		}
		all.Wait()
		o.AtRest()
	})
}
