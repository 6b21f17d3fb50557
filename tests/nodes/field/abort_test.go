package field

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/fabric"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// revokeModes lists both kinds of provider: a revoke either closes the grant or leaves it open.
var revokeModes = map[string]func(rdma.Provider) rdma.Provider{
	"revokes close":      func(p rdma.Provider) rdma.Provider { return p },
	"revokes leave open": leaveOpen,
}

// delayWrites delays the first prefill node's writes by latency until fast is set. It applies wrap to
// the decode node's provider. That node must start right after the prefill nodes, one per rank.
func delayWrites(f *fixture, latency time.Duration, ranks int, wrap func(rdma.Provider) rdma.Provider) (fast *atomic.Bool) {
	fast = &atomic.Bool{}
	f.Fate = func(from, _ string, _ *rdma.Write) mem.Fate {
		if from != "10.0.0.1" || fast.Load() {
			return mem.Fate{}
		}
		return mem.Fate{Late: latency}
	}
	f.configure(func(host string, c *node.Config) {
		c.Rooms.WriteBytes = 8192
		switch host {
		case "10.0.0.1":
			c.Embed.Providers[0] = lengthen(c.Embed.Providers[0], latency)
		case fmt.Sprint("10.0.0.", ranks+1):
			c.Embed.Providers[0] = wrap(c.Embed.Providers[0])
		}
	})
	return fast
}

// Writes keep landing in an aborted request's pages for some time. The pages must not be reused until
// then, even if the writer stops answering.
func TestAbortedPagesWaitForTheirWriter(t *testing.T) {
	for name, wrap := range revokeModes {
		for _, frozen := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", frozen ", frozen), func(t *testing.T) {
				withFixture(t, func(f *fixture) {
					delayWrites(f, 1500*time.Millisecond, 1, wrap) // some 60 writes, 16 at once: 6 s for 31 pages
					p := f.side("p", kv.Deployment{Model: harness.SmallModel()}, 128, true)
					d := f.side("d", kv.Deployment{Model: harness.SmallModel()}, 48, false)
					other := f.side("q", kv.Deployment{Model: harness.SmallModel()}, 128, true)
					f.begin([]*side{p, other}, []*side{d})
					a := f.begun(p, d, harness.Ask{Room: 1, Length: 31 * 16}, 31*16)
					time.Sleep(2400 * time.Millisecond)
					if frozen {
						f.Net.Cut("10.0.0.1", "10.0.0.2")
						time.AfterFunc(20*time.Second, func() { f.Net.Heal("10.0.0.1", "10.0.0.2") })
					}
					a.partitioned = frozen
					a.receives[0].Abort("the client went away")
					ended := make(chan node.Result)
					go func() { ended <- a.end(25 * time.Second) }()
					b := f.room(other, d, harness.Ask{Room: 2, Length: 32 * 16, Wait: time.Minute})
					b.keep = 5 * time.Second
					if got := b.carry(time.Minute); !got.Complete {
						t.Errorf("the next room ended with %+v", got)
					}
					if got := <-ended; !aborted(got) {
						t.Errorf("the room ended with %+v, want it aborted", got)
					}
				})
			})
		}
	}
}

// begun opens both sides of a room and computes the given number of tokens.
func (f *fixture) begun(from, to *side, q harness.Ask, computed uint64) *attempt {
	f.T.Helper()
	r := f.room(from, to, q)
	if err := r.open(); err != nil {
		f.T.Errorf("room %d: %v", q.Room, err)
	}
	if computed > 0 {
		r.compute(computed)
	}
	return r
}

// A request is preempted with writes in flight and restarts on other pages under the same room number.
// Late completions of the first attempt must not count for the second.
func TestAnAttemptIgnoresCompletionsOfAnEarlierOne(t *testing.T) {
	for name, wrap := range revokeModes {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(f *fixture) {
				fast := delayWrites(f, 3*time.Second, 1, wrap)
				p := f.side("p", kv.Deployment{Model: harness.SmallModel()}, 24, true)
				d := f.side("d", kv.Deployment{Model: harness.SmallModel()}, 24, false)
				f.begin([]*side{p}, []*side{d})
				f.Net.SetFaults(fabric.Faults{Latency: time.Millisecond, Jitter: 20 * time.Millisecond, MessageDuplicate: 0.5})
				first := f.begun(p, d, harness.Ask{Room: 9, Length: 160}, 80)
				time.Sleep(100 * time.Millisecond)
				fast.Store(true)
				ended := make(chan node.Result)
				go func() { ended <- first.end(10 * time.Second) }()
				again := f.room(p, d, harness.Ask{Room: 9, Attempt: 1, Length: 160})
				again.keep = 5 * time.Second
				if got := again.carry(10 * time.Second); !got.Complete {
					t.Errorf("the second attempt ended with %+v", got)
				}
				if got := <-ended; got.Complete || got.Kind != messages.CauseKind_CAUSE_SUPERSEDED {
					t.Errorf("the first attempt ended with %+v, want it superseded", got)
				}
				f.Net.SetFaults(fabric.DefaultFaults)
			})
		})
	}
}

// One of four ranks fails while another has writes in flight and is unreachable for a second. The pages
// must not be reused until all four have stopped.
func TestAFailedRoomsPagesWaitForAllWriters(t *testing.T) {
	for name, wrap := range revokeModes {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(f *fixture) {
				delayWrites(f, time.Second, 4, wrap)
				ranks := []*harness.Member{f.node("p0"), f.node("p1"), f.node("p2"), f.node("p3")}
				p := f.side("p", kv.Deployment{Model: harness.SmallModel(), TP: 4}, 32, true, ranks...)
				d := f.side("d", kv.Deployment{Model: harness.SmallModel()}, 8, false) // as much as one room needs
				other := f.side("q", kv.Deployment{Model: harness.SmallModel()}, 32, true, ranks[1])
				f.begin([]*side{p, other}, []*side{d})
				r := f.begun(p, d, harness.Ask{Room: 1, Length: 128}, 128)
				time.Sleep(500 * time.Millisecond)
				f.Net.CutMessages("10.0.0.1", "10.0.0.5")
				time.AfterFunc(time.Second, func() { f.Net.Heal("10.0.0.1", "10.0.0.5") })
				r.sends[2].Abort("its device has failed")
				ended := make(chan node.Result)
				go func() { ended <- r.end(3 * time.Second) }()
				next := f.room(other, d, harness.Ask{Room: 3, Length: 128})
				next.keep = 5 * time.Second
				if got := next.carry(15 * time.Second); !got.Complete {
					t.Errorf("the next room ended with %+v", got)
				}
				if got := <-ended; !aborted(got) || !strings.Contains(got.Cause, "tp 2") {
					t.Errorf("the room ended with %+v, want it aborted by the third rank", got)
				}
			})
		})
	}
}

// withSlowWrite is like withPair, but the first write takes d.
func withSlowWrite(t *testing.T, d time.Duration, test func(f *fixture, p, d *side)) {
	t.Helper()
	withFixture(t, func(f *fixture) {
		var begun atomic.Bool
		f.Fate = func(from, _ string, _ *rdma.Write) mem.Fate {
			if from == "10.0.0.1" && begun.CompareAndSwap(false, true) {
				return mem.Fate{Delay: d}
			}
			return mem.Fate{}
		}
		p := f.side("p", kv.Deployment{Model: harness.SmallModel()}, 32, true)
		q := f.side("d", kv.Deployment{Model: harness.SmallModel()}, 32, false)
		f.begin([]*side{p}, []*side{q})
		test(f, p, q)
	})
}
