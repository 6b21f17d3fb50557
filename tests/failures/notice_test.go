package failures

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/fabric"
	"kvferry/tests/harness"
	"kvferry/tests/virtual"
)

// deaths lists the ways in which a node dies.
var deaths = map[string]func(f *five, name string){
	// kill -9: its host tells who had connections.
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
		f.silent.Store(m.Host, time.Now().Add(time.Hour))
		f.w.Net.Crash(m.Host)
	},
	// SIGSTOP: connections stay, nothing is answered.
	"stopped": func(f *five, name string) { f.rest(name, time.Hour); f.nodes[name].Down = true },
}

// A node dies, in the three ways in which nodes do. At every node that is left the rooms
// that it had a part in end within noticedWithin, with its name in the cause; and the
// rooms that it had no part in go on. All settings are the defaults, and time is virtual,
// so the bound is exact.
func TestADeadNodeIsNoticedAndOthersAreNotDisturbed(t *testing.T) {
	phases := 9 // of the beat of gossip
	if virtual.RaceDetector {
		phases = 1 // it sees the same code in each
	} else if testing.Short() {
		t.Log("-short: one phase of nine")
		phases = 1
	}
	for how, die := range deaths {
		for _, victim := range []string{"d", "p0", "p1"} {
			t.Run(how+" "+victim, func(t *testing.T) {
				t.Parallel()
				var slowest time.Duration
				for phase := range phases {
					virtual.Test(t, func(t *testing.T) {
						w := harness.NewCluster(t)
						f := newFive(w)
						at := &atomic.Int64{}
						ended := f.half(7, []string{"p0", "p1"}, "d", at)
						stops := []func() int{f.others([]string{"q"}, "e", 1<<20)}
						if victim == "d" {
							stops = append(stops, f.others([]string{"p0", "p1"}, "e", 2<<20))
						} else {
							stops = append(stops, f.others([]string{"q"}, "d", 2<<20))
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
								t.Errorf("phase %d: %s ended with %+v, want that %s is lost", phase, l.name, l.Result, victim)
							}
						}
						time.Sleep(4 * time.Second)
						for _, stop := range stops {
							if n := stop(); n < 40 {
								t.Errorf("phase %d: only %d rooms of others", phase, n)
							}
						}
						go f.nodes[victim].Close(w.Ctx(time.Millisecond)) // its goroutines, not its peers
						w.Close()
						time.Sleep(10 * time.Minute) // the legs of the dead
					})
				}
				t.Logf("ended at the latest after %v", slowest)
			})
		}
	}
}

// A stop that is shorter than three pings fails nothing: the room waits, and completes.
func TestAShortStopFailsNoRoom(t *testing.T) {
	for _, victim := range []string{"d", "p0"} {
		t.Run(victim, func(t *testing.T) {
			for phase := range 8 {
				virtual.Test(t, func(t *testing.T) {
					w := harness.NewCluster(t)
					f := newFive(w)
					o := &harness.Pair{Cluster: w, Decode: f.legs["d"], Prefill: []*harness.Engine{f.legs["p0"], f.legs["p1"]}}
					time.Sleep(2*time.Second + time.Duration(phase)*63*time.Millisecond)
					f.rest(victim, 1400*time.Millisecond)
					o.Complete(o.Carry(harness.Ask{Room: 1, Length: 100}, phase%2 == 0))
					w.Close()
				})
			}
		})
	}
}

// A process that is stopped for longer than it takes to be given up, and then goes on, is
// the same incarnation still. Its rooms have failed on both sides, once; the pair comes up
// again by itself, and the next room completes.
func TestALongStopFailsItsRoomsAndHeals(t *testing.T) {
	for _, victim := range []string{"d", "p1"} {
		for _, stop := range []time.Duration{2700 * time.Millisecond, 20 * time.Second} {
			t.Run(fmt.Sprint(victim, " ", stop), func(t *testing.T) {
				harness.Test(t, func(t *testing.T, w *harness.Cluster) {
					f := newFive(w)
					at := &atomic.Int64{}
					ended := f.half(7, []string{"p0", "p1"}, "d", at)
					time.Sleep(2 * time.Second)
					at.Store(time.Now().UnixNano())
					f.rest(victim, stop)
					for range 3 {
						l := <-ended
						t.Logf("%s: %v: %s", l.name, l.after, l.Cause)
						if l.Complete {
							t.Errorf("%s is complete", l.name)
						}
						if l.name != victim && stop > harness.NoticedWithin && l.after >= harness.NoticedWithin {
							t.Errorf("%s: the room ended after %v", l.name, l.after)
						}
						if l.after > stop+31*time.Second { // Stall, where it did not give up the others too
							t.Errorf("%s: the room ended %v after the stop had begun, which took %v", l.name, l.after, stop)
						}
					}
					time.Sleep(max(0, stop-time.Duration(time.Now().UnixNano()-at.Load())) + 15*time.Second)
					f.paired()
					o := &harness.Pair{Cluster: w, Decode: f.legs["d"], Prefill: []*harness.Engine{f.legs["p0"], f.legs["p1"]}}
					o.Complete(o.Carry(harness.Ask{Room: 8, Length: 100}, true))
					o.AtRest()
				})
			})
		}
	}
}

// One link of several is cut, for messages, data and gossip alike, while all else is well:
// gossip hears of both nodes from the others and calls nobody dead. The rooms of that link
// fail as soon as those of a dead node; the other rooms of the same two nodes go on, and
// the link comes up again when it is healed.
func TestOneCutLinkFailsItsRoomsAlone(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		f := newFive(w)
		at := &atomic.Int64{}
		ended := f.half(7, []string{"p0", "p1"}, "d", at)
		stops := []func() int{f.others([]string{"p0", "p1"}, "e", 1<<20), f.others([]string{"q"}, "d", 2<<20)}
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
				t.Errorf("only %d rooms of others", n)
			}
		}
		w.Net.Heal(a, b)
		w.Data.Heal(a, b)
		f.paired()
		o := &harness.Pair{Cluster: w, Decode: f.legs["d"], Prefill: []*harness.Engine{f.legs["p0"], f.legs["p1"]}}
		o.Complete(o.Carry(harness.Ask{Room: 8, Length: 100}, true))
		o.AtRest()
	})
}

// Gossip alone is cut: the link is well, so nothing of a room depends on it until gossip
// itself calls the other dead.
func TestGossipAloneThatIsCutIsGossipsToTell(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		f := newFive(w)
		at := &atomic.Int64{}
		ended := f.half(7, []string{"p0", "p1"}, "d", at)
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
		o := &harness.Pair{Cluster: w, Decode: f.legs["d"], Prefill: []*harness.Engine{f.legs["p0"], f.legs["p1"]}}
		o.Complete(o.Carry(harness.Ask{Room: 8, Length: 100}, true))
		o.AtRest()
	})
}

// ends requires that every leg of a room ends before a time, failed, and that the next
// room completes when all is well again.
func (f *five) ends(ended chan legEnd, within time.Duration, heal func()) []legEnd {
	f.w.T.Helper()
	var all []legEnd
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
	o := &harness.Pair{Cluster: f.w, Decode: f.legs["d"], Prefill: []*harness.Engine{f.legs["p0"], f.legs["p1"]}}
	o.Complete(o.Carry(harness.Ask{Room: 8, Length: 100}, true))
	o.AtRest()
	return all
}

// The messages of one link are cut for good, and gossip is well: it says that the peer
// lives, so the link stays suspect, new rooms wait, and the open ones end by their limits.
func TestMessagesAloneThatAreCutEndRoomsByTheirLimits(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		f := newFive(w)
		w.Net.SetFaults(fabric.DefaultFaults) // what is cut is lost
		at := &atomic.Int64{}
		ended := f.half(7, []string{"p0", "p1"}, "d", at)
		time.Sleep(time.Second)
		at.Store(time.Now().UnixNano())
		w.Net.CutMessages(f.nodes["p0"].Host, f.nodes["d"].Host)
		for _, l := range f.ends(ended, 65*time.Second, func() { w.Net.HealAll() }) {
			want := messages.CauseKind_CAUSE_NO_PROGRESS // decode's Stall, which prefill hears from it
			if l.name == "p0" {
				want = messages.CauseKind_CAUSE_EXPIRED // Grace
			}
			if l.Kind != want {
				t.Errorf("%s: %s, want %s", l.name, l.Kind, want)
			}
		}
	})
}

// The data of one node stands still, and nothing else: its rooms end for want of progress.
func TestDataAloneThatStandsStillEndsRoomsByProgress(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		f := newFive(w)
		at := &atomic.Int64{}
		at.Store(time.Now().UnixNano())
		f.silent.Store(f.nodes["p1"].Host, time.Now().Add(time.Minute))
		ended := f.half(7, []string{"p0", "p1"}, "d", at)
		stop := f.others([]string{"q"}, "d", 1<<20)
		for _, l := range f.ends(ended, 6*time.Second, func() { f.silent.Clear() }) {
			if l.Kind != messages.CauseKind_CAUSE_NO_PROGRESS || !strings.Contains(l.Cause, "p(dp 0 pp 0 cp 0 tp 1)") {
				t.Errorf("%s ended with %+v, want no progress at p's second rank", l.name, l.Result)
			}
		}
		if n := stop(); n < 40 {
			t.Errorf("only %d rooms of others", n)
		}
	})
}

// The actor that talks to one node dies: the rooms with that node fail at once here, the
// link begins anew, and the next room completes. The other side is not told, for whom this
// side takes for lost: it ends by its own limit.
func TestDeadPeerActorBeginsAnew(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		arm := &atomic.Bool{}
		plant, killed := harness.PanicOnce(func(id string) bool { return strings.HasPrefix(id, "kvferry/peers/d-") }, func(any) bool { return arm.Load() })
		f := newFiveWith(w, func(host string, c *node.Config) {
			if host == "10.0.0.1" {
				plant(c)
			}
		})
		at := &atomic.Int64{}
		ended := f.half(7, []string{"p0", "p1"}, "d", at)
		time.Sleep(time.Second)
		at.Store(time.Now().UnixNano())
		arm.Store(true)
		for _, l := range f.ends(ended, 31*time.Second, func() {}) {
			if l.name == "p0" && l.after > harness.NoticedWithin {
				t.Errorf("%s ended after %v", l.name, l.after)
			}
		}
		if !killed.Load() {
			t.Error("nothing was killed")
		}
	})
}
