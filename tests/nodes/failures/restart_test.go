package failures

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// A node is closed twice, with five seconds of grace, in various states. It stops in time, and its
// peers' rooms fail because it left. Restarted under the same name, it pairs within two seconds.
func TestCloseEndsInTimeInAnyState(t *testing.T) {
	const grace = 5 * time.Second
	for name, busy := range map[string]func(w *harness.Cluster, o *harness.One) (rooms int, end chan node.Result){
		"at rest": func(*harness.Cluster, *harness.One) (int, chan node.Result) { return 0, nil },
		"in the middle of a transfer": func(w *harness.Cluster, o *harness.One) (int, chan node.Result) {
			end := make(chan node.Result, 1)
			o.Open(1, 512).Chunk(256)
			r := o.Recv(1, 512)
			go func() { got, _ := r.Wait(w.Ctx(time.Hour)); r.Free(); end <- got }()
			time.Sleep(time.Second)
			return 1, end
		},
		"with 100 queued sends": func(w *harness.Cluster, o *harness.One) (int, chan node.Result) {
			for n := range 100 {
				go func() {
					if s, err := o.P.Open(w.Ctx(time.Hour), node.SendRequest{Room: uint64(n), Tokens: 64, Wait: time.Hour}); err == nil {
						s.Chunk(64)
					}
				}()
			}
			time.Sleep(time.Second)
			return 0, nil
		},
		"with a frozen peer": func(w *harness.Cluster, o *harness.One) (int, chan node.Result) {
			o.Open(1, 512).Chunk(256)
			o.Recv(1, 512)
			time.Sleep(time.Second)
			w.Net.Cut(o.A.Host, o.B.Host)
			return 0, nil
		},
		"in the middle of a handshake": func(w *harness.Cluster, o *harness.One) (int, chan node.Result) {
			w.Start("c", "10.0.0.3")
			return 0, nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
				w.Net.SetFaults(fabric.Faults{Latency: 200 * time.Microsecond, Hold: true})
				w.PeerTimeout = harness.ShortPeerTimeout // the frozen peer is lost within the grace
				o := harness.NewOne(w)
				rooms, end := busy(w, o)
				since := time.Now()
				for range 2 {
					if err := o.A.Close(w.Ctx(grace)); err != nil {
						t.Logf("close: %v", err)
					}
				}
				o.A.Down = true
				if took := time.Since(since); took > grace+time.Second { // plus the time for gossip's probes to end
					t.Errorf("it stopped after %v", took)
				}
				for range rooms {
					if got := <-end; got.Complete || !strings.Contains(got.Cause, "detached") && !strings.Contains(got.Cause, "left") {
						t.Errorf("decode's room ended with %+v, want the cause that prefill left", got)
					}
				}
				w.Net.HealAll()
				m := w.Start("a", "10.0.0.1")
				w.Attach(m, "p", o.PrefillLayout, kv.Rank{}, true)
				if name == "with a frozen peer" {
					return // gossip first has to learn that the node is alive
				}
				if err := o.B.WaitPaired(w.Ctx(2*time.Second), "p", "d"); err != nil {
					t.Error(err)
				}
			})
		})
	}
	t.Run("alone", func(t *testing.T) {
		harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
			m := w.Start("a", "10.0.0.1")
			since := time.Now()
			if err := m.Close(w.Ctx(grace)); err != nil || time.Since(since) > grace {
				t.Errorf("it stopped after %v: %v", time.Since(since), err)
			}
			m.Down = true
		})
	})
}

// A node restarts under its name at another address. It is accepted once the old node is known to be
// dead, and data goes to the new address. While the old node lives, the contender is held back and logs
// the old node's address.
func TestANameMayMoveOnceItsHolderIsDead(t *testing.T) {
	for _, gap := range []time.Duration{0, 5 * time.Second, time.Minute} {
		t.Run(gap.String(), func(t *testing.T) {
			harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
				var to sync.Map
				w.Fate = func(_, host string, _ *rdma.Write) mem.Fate { to.Store(host, true); return mem.Fate{} }
				o := harness.NewOne(w)
				w.Crash(o.B)
				time.Sleep(gap)
				m := w.Start("b", "10.0.0.3")
				d := w.Attach(m, "d", o.DecodeLayout, kv.Rank{}, false)
				within := 2 * time.Second
				if gap < 7*time.Second { // the longest that gossip takes to declare a node dead
					within = 7*time.Second - gap
				}
				if err := o.A.WaitPaired(w.Ctx(within), "p", "d"); err != nil {
					t.Fatal(err)
				}
				p := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{o.P}, Decode: d}
				p.Complete(p.Carry(harness.Ask{Room: 1, Length: 64}, true))
				if _, ok := to.Load("10.0.0.2"); ok {
					t.Error("data went to the old address")
				}
			})
		})
	}
	t.Run("both live", func(t *testing.T) {
		harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
			o := harness.NewOne(w)
			core, logs := observer.New(zap.WarnLevel)
			w.Config = func(_ string, c *node.Config) { c.Log = zap.New(core) }
			w.Start("b", "10.0.0.3")
			time.Sleep(10 * time.Second)
			if logged := logs.FilterMessageSnippet("held back").All(); len(logged) == 0 || !strings.Contains(fmt.Sprint(logged[0].ContextMap()), "10.0.0.2") {
				t.Errorf("the contender logged %v, want the address of the name's holder", logs.All())
			}
			if got := fmt.Sprint(o.A.Members()); strings.Contains(got, "10.0.0.3") {
				t.Errorf("members are %s, want the contender held back", got)
			}
			p := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{o.P}, Decode: o.D}
			p.Complete(p.Carry(harness.Ask{Room: 1, Length: 64}, true))
		})
	})
}
