package failures

import (
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
)

// newIdleRanks starts the instances p and d with two ranks each, on the nodes p0, p1, d0 and d1, and waits
// until their links are idle. p0 writes only to d0, and p1 only to d1.
func newIdleRanks(w *harness.Cluster, config func(*five, *node.Config)) (*five, *harness.Instances) {
	var f *five
	f = newStoppable(w, func(_ string, c *node.Config) { config(f, c) })
	layout := harness.Layout(w.T, harness.SmallModel(), 2, 1, 16, kv.NHD, 16)
	var all []*harness.Engine
	for i, name := range []string{"p0", "p1", "d0", "d1"} {
		f.nodes[name] = w.Start(name, fmt.Sprintf("10.0.0.%d", i+1))
		f.engines[name] = w.Attach(f.nodes[name], name[:1], layout, kv.Rank{TP: i % 2}, i < 2)
		all = append(all, f.engines[name])
	}
	w.WaitIdle()
	return f, &harness.Instances{Cluster: w, Prefill: all[:2], Decode: all[2:]}
}

func defaults(*five, *node.Config) {}

// openWithout opens a room at every node but one, and sends no chunk. The function that it returns requires
// that the room ends everywhere within harness.NoticedWithin, because that node is lost.
func (f *five) openWithout(victim string) (expectLost func()) {
	t, ctx := f.w.T, f.w.Ctx(time.Hour)
	ended := make(chan rankResult, len(f.engines))
	for name, e := range f.engines {
		if name == victim {
			continue
		}
		go func() {
			end := rankResult{name: name}
			if e.IsPrefill {
				if s, err := e.Open(ctx, node.SendRequest{Room: 7, Tokens: 100, Wait: 10 * time.Minute}); err == nil {
					end.Result, _ = s.Wait(ctx)
					s.Free()
				}
			} else if r, err := e.Receive(ctx, node.ReceiveRequest{Room: 7, Prefill: "p", Length: 100, Wait: 10 * time.Minute}); err == nil {
				end.Result, _ = r.Wait(ctx)
				r.Free()
			} else {
				end.Cause = err.Error()
			}
			ended <- end
		}()
	}
	return func() {
		t.Helper()
		since := time.Now()
		for range len(f.engines) - 1 {
			l := <-ended
			if time.Since(since) >= harness.NoticedWithin || l.Kind != messages.CauseKind_CAUSE_PEER_LOST || !strings.Contains(l.Cause, "node "+victim) {
				t.Errorf("%s ended after %v with %s %q, want the loss of %s", l.name, time.Since(since), l.Kind, l.Cause, victim)
			}
		}
		t.Logf("ended after %v", time.Since(since))
		go f.nodes[victim].Close(f.w.Ctx(time.Millisecond))
	}
}

// slowGossip keeps gossip from finding a dead node by itself, as in a large cluster.
func slowGossip(_ *five, c *node.Config) { c.Timing.ProbeInterval = time.Minute }

// A node dies before, while or after a new room wakes the idle links. The room is never opened on that node.
// A decode node that dies has therefore sent no room message. The other nodes must still notice its death.
func TestADeathAroundAWakeEndsTheRoomInTime(t *testing.T) {
	const µs = time.Microsecond // a message takes 200 µs
	delays := []time.Duration{-time.Second, 300 * µs, time.Second, 100 * µs, 500 * µs, 700 * µs}
	if extent.RaceDetector {
		delays = delays[:3]
	}
	for how, die := range deaths {
		for _, victim := range []string{"p1", "d0", "d1"} {
			for _, delay := range delays {
				t.Run(fmt.Sprint(victim, " ", how, " at ", delay), func(t *testing.T) {
					extent.OneIn(t, 6)
					harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
						f, _ := newIdleRanks(w, slowGossip)
						if delay < 0 {
							die(f, victim)
							time.Sleep(-delay)
						}
						expectLost := f.openWithout(victim)
						if delay > 0 {
							time.Sleep(delay)
							die(f, victim)
						}
						expectLost()
					})
				})
			}
		}
	}
}

func TestARoomWithoutTrafficKeepsItsLinksWatched(t *testing.T) {
	for _, victim := range []string{"p1", "d0", "d1"} {
		t.Run(victim, func(t *testing.T) {
			harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
				f, _ := newIdleRanks(w, slowGossip)
				expectLost := f.openWithout(victim)
				time.Sleep(140 * time.Second)
				deaths["vanished"](f, victim)
				expectLost()
			})
		})
	}
}

// bufferedGossip delays the packets from and to a stopped host, as its socket buffer would.
type bufferedGossip struct {
	*fabric.Transport
	f *five
}

func (g bufferedGossip) WriteTo(b []byte, to string) (time.Time, error) {
	for _, address := range []string{g.Address(), to} {
		host, _, _ := net.SplitHostPort(address)
		if until, stopped := g.f.stalled.Load(host); stopped {
			packet := string(b)
			time.AfterFunc(time.Until(until.(time.Time))+time.Microsecond, func() { g.Transport.WriteTo([]byte(packet), to) })
			return time.Now(), nil
		}
	}
	return g.Transport.WriteTo(b, to)
}

func TestAShortStopDuringAWakeFailsNoRoom(t *testing.T) {
	for _, victim := range []string{"p1", "d0", "d1"} {
		for delay := 100 * time.Microsecond; delay < time.Millisecond; delay += 200 * time.Microsecond {
			t.Run(fmt.Sprint(victim, " at ", delay), func(t *testing.T) {
				extent.OneIn(t, 3)
				harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
					f, o := newIdleRanks(w, func(f *five, c *node.Config) {
						c.Embed.Gossip = bufferedGossip{c.Embed.Gossip.(*fabric.Transport), f}
					})
					time.AfterFunc(delay, func() { f.pause(victim, 1890*time.Millisecond) })
					o.Completes(harness.Ask{Room: 1, Length: 100})
					o.Completes(harness.Ask{Room: 2, Length: 100})
				})
			})
		}
	}
}

// knows reports whether a node lists an engine.
func knows(w *harness.Cluster, m *harness.Member, e *harness.Engine) bool {
	s, err := m.Status(w.Ctx(time.Second))
	if err != nil {
		w.T.Error(err)
	}
	for _, known := range s.Engines {
		if known.Engine == e.ID() {
			return true
		}
	}
	return false
}

func TestGossipRemovesADeadNodeWhoseLinksAreIdle(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		f, _ := newIdleRanks(w, defaults)
		w.Crash(f.nodes["p1"])
		time.Sleep(10 * time.Second)
		for name, m := range f.nodes {
			if !m.Down && knows(w, m, f.engines["p1"]) {
				t.Errorf("%s still lists the engine of p1", name)
			}
		}
	})
}

func TestARestartInPlaceWhileIdleIsNoticedAtOnce(t *testing.T) {
	for _, victim := range []string{"p1", "d1"} {
		t.Run(victim, func(t *testing.T) {
			harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
				f, o := newIdleRanks(w, defaults)
				old, side := f.engines[victim], map[string][]*harness.Engine{"p1": o.Prefill, "d1": o.Decode}[victim]
				w.Crash(f.nodes[victim])
				since := time.Now()
				side[1] = w.Attach(w.Start(victim, f.nodes[victim].Host), victim[:1], old.Layout, old.Rank, old.IsPrefill)
				time.Sleep(500 * time.Millisecond)
				if o.Completes(harness.Ask{Room: 1, Length: 100}); time.Since(since) > time.Second {
					t.Errorf("the first room ended %v after the restart", time.Since(since))
				}
			})
		})
	}
}

func TestALastEngineThatDetachesInAPartitionIsForgotten(t *testing.T) {
	for _, c := range []struct {
		name  string
		from  []string
		lasts time.Duration
		room  bool // d1 opens a room during the cut and so counts p1 as lost; p1's end of the link stays idle
	}{
		{"short", []string{"p0", "p1", "d0"}, time.Second, false},
		{"long", []string{"p0", "p1", "d0"}, 20 * time.Second, false},
		{"one pair", []string{"p1"}, 20 * time.Second, false},
		{"one pair, given up by one side", []string{"p1"}, time.Second, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
				f, _ := newIdleRanks(w, defaults)
				w.Net.SetFaults(fabric.DefaultFaults) // a cut drops messages instead of holding them
				for _, name := range c.from {
					w.Net.Cut(f.nodes["d1"].Host, f.nodes[name].Host)
				}
				e := f.engines["d1"]
				if c.room {
					(&harness.Pair{Cluster: w, Decode: e}).Receive(harness.Ask{Room: 1, Length: 64})
				}
				time.AfterFunc(c.lasts, w.Net.HealAll)
				if err := e.Detach(w.Ctx(time.Minute)); err != nil {
					t.Error(err)
				}
				time.Sleep(c.lasts + 6*time.Second)
				for name, m := range f.nodes {
					if knows(w, m, e) {
						t.Errorf("%s still lists the engine of d1", name)
					}
				}
			})
		})
	}
}

func TestACutOfAnIdlePairEndsItsFirstRoomAndHeals(t *testing.T) {
	extent.Slow(t)
	for _, c := range []struct {
		name   string
		within time.Duration
		cut    func(w *harness.Cluster, a, b string)
	}{
		{"everything", harness.NoticedWithin, func(w *harness.Cluster, a, b string) { w.Net.Cut(a, b); w.Data.Cut(a, b) }},
		{"data", 6 * time.Second, func(w *harness.Cluster, a, b string) { w.Data.Cut(a, b) }},
		{"messages", 31 * time.Second, func(w *harness.Cluster, a, b string) { w.Net.CutMessages(a, b) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			harness.TestLoss(t, func(t *testing.T, w *harness.Cluster) {
				f := newFive(w)
				w.Net.SetFaults(fabric.DefaultFaults)
				w.WaitIdle()
				a, b := f.nodes["p0"].Host, f.nodes["d"].Host
				c.cut(w, a, b)
				at := &atomic.Int64{}
				at.Store(time.Now().UnixNano())
				for _, l := range f.expectFailures(f.openHalfSent(7, []string{"p0", "p1"}, "d", at), 31*time.Second, func() { w.Net.HealAll(); w.Data.Heal(a, b) }) {
					// Without a grant, p0 cannot know which decode instance has the request, and waits for its own limit.
					if ungranted := l.name == "p0" && c.name != "data"; l.after >= c.within && !ungranted {
						t.Errorf("%s ended after %v, want less than %v", l.name, l.after, c.within)
					}
				}
			})
		})
	}
}
