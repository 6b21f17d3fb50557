package failures

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
)

// deaths lists the ways in which a node dies.
var deaths = map[string]func(f *five, name string){
	// kill -9: the kernel resets its connections.
	"killed": func(f *five, name string) {
		m := f.nodes[name]
		m.Down = true
		f.w.Net.Kill(m.Host)
		for _, o := range f.nodes {
			if o != m {
				f.w.Data.Cut(m.Host, o.Host)
			}
		}
	},
	// Its host is gone: no FIN, no RST, no completion.
	"vanished": func(f *five, name string) {
		m := f.nodes[name]
		m.Down = true
		f.stalled.Store(m.Host, time.Now().Add(time.Hour))
		f.w.Net.Crash(m.Host)
	},
	// SIGSTOP: connections stay, nothing is answered.
	"stopped": func(f *five, name string) { f.pause(name, time.Hour); f.nodes[name].Down = true },
}

// A node dies in each of three ways. On every surviving node, its rooms fail within
// harness.NoticedWithin with its name in the cause, and other rooms continue. Time
// is virtual, so the bound is exact.
func TestADeadNodeIsNoticedAndOthersAreNotDisturbed(t *testing.T) {
	phases := 9 // offsets within gossip's probe interval
	if extent.RaceDetector || !extent.All() {
		phases = 1 // every phase runs the same code
	}
	for how, die := range deaths {
		for _, victim := range []string{"d", "p0", "p1"} {
			t.Run(how+" "+victim, func(t *testing.T) {
				t.Parallel()
				var slowest time.Duration
				for phase := range phases {
					harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
						f := newFive(w)
						at := &atomic.Int64{}
						ended := f.openHalfSent(7, []string{"p0", "p1"}, "d", at)
						stops := []func() int{f.keepBusy([]string{"q"}, "e", 1<<20)}
						if victim == "d" {
							stops = append(stops, f.keepBusy([]string{"p0", "p1"}, "e", 2<<20))
						} else {
							stops = append(stops, f.keepBusy([]string{"q"}, "d", 2<<20))
						}
						time.Sleep(2*time.Second + time.Duration(phase)*63*time.Millisecond)
						at.Store(time.Now().UnixNano())
						die(f, victim)
						for range 2 {
							l := <-ended
							if l.name == victim {
								l = <-ended
							}
							slowest = max(slowest, l.after)
							if l.after >= harness.NoticedWithin {
								t.Errorf("phase %d: %s: the room ended after %v, want less than %v", phase, l.name, l.after, harness.NoticedWithin)
							}
							if l.Complete || l.Kind != messages.CauseKind_CAUSE_PEER_LOST || !strings.Contains(l.Cause, victim) {
								t.Errorf("phase %d: %s ended with %+v, want the loss of %s", phase, l.name, l.Result, victim)
							}
						}
						time.Sleep(4 * time.Second)
						for _, stop := range stops {
							if n := stop(); n < 40 {
								t.Errorf("phase %d: only %d unrelated rooms completed", phase, n)
							}
						}
						go f.nodes[victim].Close(w.Ctx(time.Millisecond))  // only ends its goroutines; peers cannot notice
						t.Cleanup(func() { time.Sleep(10 * time.Minute) }) // until the dead node's callers have returned
					})
				}
				t.Logf("ended at the latest after %v", slowest)
			})
		}
	}
}

// A stop that is shorter than three pings fails nothing: the room waits, and completes.
func TestAShortStopFailsNoRoom(t *testing.T) {
	extent.Slow(t)
	for _, victim := range []string{"d", "p0"} {
		t.Run(victim, func(t *testing.T) {
			for phase := range 8 {
				harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
					f := newFive(w)
					o := &harness.Pair{Cluster: w, Decode: f.engines["d"], Prefill: []*harness.Engine{f.engines["p0"], f.engines["p1"]}}
					time.Sleep(2*time.Second + time.Duration(phase)*63*time.Millisecond)
					f.pause(victim, 1400*time.Millisecond)
					o.Complete(o.Carry(harness.Ask{Room: 1, Length: 100}, phase%2 == 0))
				})
			}
		})
	}
}

// A process is stopped until its peers consider it lost, and resumes as the same incarnation. Its rooms
// fail on both sides, the pair recovers by itself, and the next room completes.
func TestALongStopFailsItsRoomsAndHeals(t *testing.T) {
	extent.Slow(t)
	for _, victim := range []string{"d", "p1"} {
		for _, stop := range []time.Duration{2700 * time.Millisecond, 20 * time.Second} {
			t.Run(fmt.Sprint(victim, " ", stop), func(t *testing.T) {
				harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
					f := newFive(w)
					at := &atomic.Int64{}
					ended := f.openHalfSent(7, []string{"p0", "p1"}, "d", at)
					time.Sleep(2 * time.Second)
					at.Store(time.Now().UnixNano())
					f.pause(victim, stop)
					for range 3 {
						l := <-ended
						t.Logf("%s: %v: %s", l.name, l.after, l.Cause)
						if l.Complete {
							t.Errorf("%s is complete", l.name)
						}
						if l.name != victim && stop > harness.NoticedWithin && l.after >= harness.NoticedWithin {
							t.Errorf("%s: the room ended after %v", l.name, l.after)
						}
						if l.after > stop+31*time.Second { // if the stopped node never counted its peers as lost, its room ends only at the Stall limit
							t.Errorf("%s: the room ended %v after the stop had begun, which took %v", l.name, l.after, stop)
						}
					}
					time.Sleep(max(0, stop-time.Duration(time.Now().UnixNano()-at.Load())) + 15*time.Second)
					f.paired()
					o := &harness.Pair{Cluster: w, Decode: f.engines["d"], Prefill: []*harness.Engine{f.engines["p0"], f.engines["p1"]}}
					o.Complete(o.Carry(harness.Ask{Room: 8, Length: 100}, true))
					o.AtRest()
				})
			})
		}
	}
}

// All traffic between two nodes is cut. Gossip reaches both through others and declares neither dead.
// The rooms on that link fail as fast as those of a dead node, other rooms of the two nodes continue,
// and the link recovers once healed.
func TestACutLinkFailsOnlyItsOwnRooms(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		f := newFive(w)
		at := &atomic.Int64{}
		ended := f.openHalfSent(7, []string{"p0", "p1"}, "d", at)
		stops := []func() int{f.keepBusy([]string{"p0", "p1"}, "e", 1<<20), f.keepBusy([]string{"q"}, "d", 2<<20)}
		time.Sleep(2 * time.Second)
		at.Store(time.Now().UnixNano())
		a, b := f.nodes["p0"].Host, f.nodes["d"].Host
		w.Net.Cut(a, b)
		w.Data.Cut(a, b)
		for range 3 {
			l := <-ended
			if l.Complete || l.after >= harness.NoticedWithin {
				t.Errorf("%s ended with %+v after %v", l.name, l.Result, l.after)
			}
		}
		time.Sleep(20 * time.Second)
		for _, stop := range stops {
			if n := stop(); n < 40 {
				t.Errorf("only %d unrelated rooms completed", n)
			}
		}
		w.Net.Heal(a, b)
		w.Data.Heal(a, b)
		f.paired()
		o := &harness.Pair{Cluster: w, Decode: f.engines["d"], Prefill: []*harness.Engine{f.engines["p0"], f.engines["p1"]}}
		o.Complete(o.Carry(harness.Ask{Room: 8, Length: 100}, true))
		o.AtRest()
	})
}

// Only gossip is cut. The link works, so rooms are unaffected until gossip declares the node dead.
func TestCutGossipFailsRoomsOnceTheNodeIsDeclaredDead(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		f := newFive(w)
		at := &atomic.Int64{}
		ended := f.openHalfSent(7, []string{"p0", "p1"}, "d", at)
		time.Sleep(2 * time.Second)
		at.Store(time.Now().UnixNano())
		a := f.nodes["d"].Host
		for _, m := range f.nodes {
			if m.Host != a {
				w.Net.CutGossip(a, m.Host)
			}
		}
		for range 3 {
			l := <-ended
			if l.Complete || l.after < 2*time.Second || l.after > 10*time.Second {
				t.Errorf("%s ended with %+v after %v", l.name, l.Result, l.after)
			}
			t.Logf("%s: %v: %s", l.name, l.after, l.Cause)
		}
		w.Net.HealAll()
		time.Sleep(20 * time.Second)
		f.paired()
		o := &harness.Pair{Cluster: w, Decode: f.engines["d"], Prefill: []*harness.Engine{f.engines["p0"], f.engines["p1"]}}
		o.Complete(o.Carry(harness.Ask{Room: 8, Length: 100}, true))
		o.AtRest()
	})
}

// expectFailures requires a room to fail on every rank within a limit, and the next room to complete
// after heal.
func (f *five) expectFailures(ended chan rankResult, within time.Duration, heal func()) []rankResult {
	f.w.T.Helper()
	var all []rankResult
	for range 3 {
		l := <-ended
		f.w.T.Logf("%s: %v: %s: %s", l.name, l.after, l.Kind, l.Cause)
		if l.Complete || l.after > within {
			f.w.T.Errorf("%s ended with %+v after %v, want a failure within %v", l.name, l.Result, l.after, within)
		}
		all = append(all, l)
	}
	heal()
	time.Sleep(20 * time.Second)
	f.paired()
	o := &harness.Pair{Cluster: f.w, Decode: f.engines["d"], Prefill: []*harness.Engine{f.engines["p0"], f.engines["p1"]}}
	o.Complete(o.Carry(harness.Ask{Room: 8, Length: 100}, true))
	o.AtRest()
	return all
}

// Only the messages of one link are cut. Gossip reports the peer alive, so the link stays suspect, new
// rooms wait, and open rooms time out.
func TestCutMessagesMakeRoomsTimeOut(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		f := newFive(w)
		w.Net.SetFaults(fabric.DefaultFaults) // a cut drops messages instead of holding them
		at := &atomic.Int64{}
		ended := f.openHalfSent(7, []string{"p0", "p1"}, "d", at)
		time.Sleep(time.Second)
		at.Store(time.Now().UnixNano())
		w.Net.CutMessages(f.nodes["p0"].Host, f.nodes["d"].Host)
		for _, l := range f.expectFailures(ended, 65*time.Second, func() { w.Net.HealAll() }) {
			want := messages.CauseKind_CAUSE_NO_PROGRESS // decode's Stall limit, which decode reports to p1
			if w.Mode != harness.Pooled {
				want = messages.CauseKind_CAUSE_EXPIRED // the engine's own limit, which replaces Stall
			} else if l.name == "p0" {
				want = messages.CauseKind_CAUSE_PEER_LOST // the link's Outage
			}
			if l.Kind != want {
				t.Errorf("%s: %s, want %s", l.name, l.Kind, want)
			}
		}
	})
}

// Only the writes of one node stall; its messages and gossip still work.
func TestStalledDataFailsRoomsAtTheProgressLimit(t *testing.T) {
	extent.Rare(t, "keeps five nodes busy")
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		f := newFive(w)
		at := &atomic.Int64{}
		at.Store(time.Now().UnixNano())
		f.stalled.Store(f.nodes["p1"].Host, time.Now().Add(time.Minute))
		ended := f.openHalfSent(7, []string{"p0", "p1"}, "d", at)
		stop := f.keepBusy([]string{"q"}, "d", 1<<20)
		for _, l := range f.expectFailures(ended, 6*time.Second, func() { f.stalled.Clear() }) {
			if l.Kind != messages.CauseKind_CAUSE_NO_PROGRESS || !strings.Contains(l.Cause, "p(dp 0 pp 0 cp 0 tp 1)") {
				t.Errorf("%s ended with %+v, want no progress at p's second rank", l.name, l.Result)
			}
		}
		if n := stop(); n < 40 {
			t.Errorf("only %d unrelated rooms completed", n)
		}
	})
}

// When a peer actor dies, its rooms fail locally at once, the link restarts, and the next room
// completes. The remote node counts as lost and is not notified, so its side times out.
func TestADeadPeerActorIsRestarted(t *testing.T) {
	harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
		arm := &atomic.Bool{}
		inject, killed := harness.PanicOnce(func(id string) bool { return strings.HasPrefix(id, "kvferry/peers/d-") }, func(any) bool { return arm.Load() })
		f := newFiveWith(w, func(host string, c *node.Config) {
			if host == "10.0.0.1" {
				inject(c)
			}
		})
		at := &atomic.Int64{}
		ended := f.openHalfSent(7, []string{"p0", "p1"}, "d", at)
		time.Sleep(time.Second)
		at.Store(time.Now().UnixNano())
		arm.Store(true)
		for _, l := range f.expectFailures(ended, 31*time.Second, func() {}) {
			if l.name == "p0" && l.after > harness.NoticedWithin {
				t.Errorf("%s ended after %v", l.name, l.after)
			}
		}
		if !killed.Load() {
			t.Error("nothing was killed")
		}
	})
}
