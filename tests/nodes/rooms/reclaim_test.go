package rooms

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// fenceClock records the time of a provider's last fence. Like real RDMA, it leaves a revoked grant open
// while the writer has a session, so the pages wait for a Quiet message or a fence.
type fenceClock struct {
	rdma.Provider
	up     bool // connected and not fenced since; only Poll uses it
	mu     sync.Mutex
	fenced time.Time
}

func (f *fenceClock) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	n, err := f.Provider.Poll(ctx, evs)
	for i, ev := range evs[:n] {
		switch ev := ev.(type) {
		case rdma.Connected:
			f.up = true
		case rdma.Revoked:
			evs[i] = rdma.Revoked{Grant: ev.Grant, Closed: ev.Closed && !f.up}
		case rdma.Fenced:
			f.up = false
			f.mu.Lock()
			f.fenced = time.Now()
			f.mu.Unlock()
		}
	}
	return n, err
}

// A receive is aborted while its sender may still write, and the sender's Quiet message never arrives.
// The pages must be freed in each case, but only after a fence.
func TestAnAbortedReceiveFreesItsPagesWithoutAQuietMessage(t *testing.T) {
	for name, c := range map[string]struct {
		lose   func(w *harness.Cluster, o *harness.One)
		within time.Duration
	}{
		"the sender is killed":  {func(w *harness.Cluster, o *harness.One) { w.Crash(o.A) }, harness.NoticedWithin + time.Second},
		"its messages are lost": {func(w *harness.Cluster, o *harness.One) { w.Net.CutOneWay(o.A.Host, o.B.Host) }, 5 * time.Second},
		"it does not know the room": {func(w *harness.Cluster, o *harness.One) {
			if err := o.P.Prefill.Detach(w.Ctx(time.Minute)); err != nil {
				w.T.Error(err)
			}
			w.Attach(o.A, "p", o.PrefillLayout, kv.Rank{}, true)
		}, 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				clock := &fenceClock{}
				w.Fate = func(string, string, *rdma.Write) mem.Fate { return mem.Fate{Late: 100 * time.Millisecond} }
				w.Config = func(host string, c *node.Config) {
					if host == "10.0.0.2" {
						clock.Provider = c.Embed.Providers[0]
						c.Embed.Providers[0] = clock
					}
				}
				o := harness.NewOne(w)
				r, s := o.Recv(1, 512), o.Open(1, 512)
				s.Chunk(256)
				time.Sleep(50 * time.Millisecond)
				since := time.Now()
				c.lose(w, o)
				r.Abort("the client went away")
				r.Free()
				for {
					h, err := o.D.Decode.Holding(w.Ctx(time.Second))
					if err != nil {
						t.Fatal(err)
					}
					if h.PagesFree == h.PagesTotal {
						break
					}
					if time.Since(since) > c.within {
						t.Fatalf("after %v: %+v", time.Since(since), h)
					}
					time.Sleep(time.Millisecond)
				}
				clock.mu.Lock()
				defer clock.mu.Unlock()
				t.Logf("pages were free after %v", time.Since(since))
				if clock.fenced.Before(since) {
					t.Error("the pages were freed without a fence")
				}
				w.Net.HealAll()
				s.Free()
			})
		})
	}
}

// A room expires at prefill, and decode requests it later. Each such request fails at once and leaves
// nothing held on either side. The records of ended rooms that make this possible are bounded.
func TestALateRequestForAnEndedRoomFailsAtOnce(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		const records = 50
		w.Limits.Records = records
		o := harness.NewOne(w)
		for n, late := range []time.Duration{500 * time.Millisecond, 4 * time.Second, 59 * time.Second} {
			room := uint64(1 + n)
			s, err := o.P.Prefill.Open(w.Ctx(time.Minute), node.SendRequest{Room: room, Tokens: 64, Wait: time.Second})
			if err != nil {
				t.Fatal(err)
			}
			if got, err := s.Wait(w.Ctx(time.Minute)); err != nil || got.Kind != messages.CauseKind_CAUSE_EXPIRED {
				t.Errorf("prefill ended with %+v, %v, want expired", got, err)
			}
			s.Free()
			time.Sleep(late)
			since := time.Now()
			for attempt := range 2 { // the second caller is refused or gets the same result
				r, err := o.D.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: room, Prefill: "p", Length: 64})
				if err != nil {
					if attempt == 0 || !strings.Contains(err.Error(), "ended") && !strings.Contains(err.Error(), "used before") {
						t.Errorf("after %v: %v", late, err)
					}
					continue
				}
				if got, err := r.Wait(w.Ctx(time.Minute)); err != nil || got.Complete || got.Kind != messages.CauseKind_CAUSE_EXPIRED {
					t.Errorf("after %v: decode ended with %+v, %v, want expired", late, got, err)
				}
				r.Free()
			}
			if took := time.Since(since); took > 100*time.Millisecond {
				t.Errorf("after %v: decode ended after %v", late, took)
			}
			time.Sleep(10 * time.Millisecond)
			d, _ := o.D.Decode.Holding(w.Ctx(time.Second))
			p, _ := o.P.Prefill.Holding(w.Ctx(time.Second))
			if d.PagesFree != d.PagesTotal || p.Rooms != 0 || p.PagesFree != p.PagesTotal {
				t.Errorf("after %v: decode holds %+v, prefill %+v", late, d, p)
			}
		}
		var all sync.WaitGroup
		for n := range 4 * records { // enough to exceed the limit
			all.Go(func() {
				s, err := o.P.Prefill.Open(w.Ctx(time.Minute), node.SendRequest{Room: uint64(100 + n), Tokens: 16, Wait: time.Second})
				if err == nil {
					_, _ = s.Wait(w.Ctx(time.Minute))
					s.Free()
				}
			})
		}
		all.Wait()
		time.Sleep(time.Second)
		if h, _ := o.P.Prefill.Holding(w.Ctx(time.Second)); h.Records > records || h.Rooms != 0 {
			t.Errorf("got %d records (limit %d) and %d rooms (want 0)", h.Records, records, h.Rooms)
		}
	})
}
