package field

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"google.golang.org/protobuf/proto"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// A write is refused and changes no byte if its grant is unknown, used up or expired, if its pages
// belong to another request, or if it reaches past the pool. Package rdmatest checks this for every
// provider.
func TestAWriteWithoutAValidGrantChangesNothing(t *testing.T) {
	withFixture(t, func(f *fixture) {
		var rogue *replayer
		f.configure(func(host string, c *node.Config) {
			if host == "10.0.0.1" {
				rogue = newReplayer(c.Embed.Providers[0])
				c.Embed.Providers[0] = rogue
			}
		})
		p := f.side("p", kv.Deployment{Model: harness.SmallModel()}, 64, true)
		d := f.side("d", kv.Deployment{Model: harness.SmallModel()}, 8, false)
		f.begin([]*side{p}, []*side{d})
		refused := func(what string, w rdma.Write) {
			t.Helper()
			since := time.Now()
			if got := rogue.again(w); got.Outcome != rdma.Refused || got.Err == nil || time.Since(since) > time.Second {
				t.Errorf("%s: got %s, %v after %v, want it refused with a reason", what, got.Outcome, got.Err, time.Since(since))
			}
		}

		first := f.begun(p, d, askOf(1, 128), 128)
		first.endSends(time.Second)
		used := rogue.last()
		refused("used up", used)
		unknown := used
		unknown.Grant[3] ^= 1
		refused("never given", unknown)
		if got := first.endReceives(time.Second); !got.Complete { // also checks the bytes
			t.Errorf("the room ended with %+v", got)
		}
		time.Sleep(100 * time.Millisecond)
		if err := f.room(p, d, askOf(1, 128)).receive(); err == nil || !strings.Contains(err.Error(), "was used before") {
			t.Errorf("the same room again: %v", err)
		}

		next := f.begun(p, d, askOf(3, 128), 64) // on the same pages: there are no others
		time.Sleep(time.Second)
		refused("another request's pages", used)
		past := rogue.last()
		past.Copies = slices.Clone(past.Copies)
		past.Copies[len(past.Copies)-1].Runs = []rdma.PairRun{{Target: 8, Count: 1}} // in the last tensor
		refused("a page past the pool", past)
		next.compute(128)
		if got := next.end(time.Second); !got.Complete {
			t.Errorf("the room that was open during the refused writes ended with %+v", got)
		}

		over := f.begun(p, d, askOf(5, 128), 64)
		time.Sleep(time.Second)
		late := rogue.last()
		if got := over.end(32 * time.Second); got.Complete || got.Kind != messages.CauseKind_CAUSE_NO_PROGRESS {
			t.Errorf("an abandoned room ended with %+v", got)
		}
		refused("expired", late)
	})
}

// A Grant message names a page past the pool. Prefill refuses it before writing anything.
func TestAPagePastThePoolIsRefused(t *testing.T) {
	withFixture(t, func(f *fixture) {
		spoil := func(next actor.ReceiverFunc) actor.ReceiverFunc {
			return func(c actor.ReceiverContext, e *actor.MessageEnvelope) {
				if m, ok := e.Message.(*messages.Envelope); ok && m.GetRoom().GetRoom() == 7 {
					for _, span := range m.GetRoom().GetGrant().GetPages() {
						span.First = 8
					}
				}
				next(c, e)
			}
		}
		f.configure(func(host string, c *node.Config) {
			if host == "10.0.0.1" {
				c.Embed.Base = append(c.Embed.Base, actor.WithReceiverMiddleware(spoil))
			}
		})
		p := f.side("p", kv.Deployment{Model: harness.SmallModel()}, 32, true)
		d := f.side("d", kv.Deployment{Model: harness.SmallModel()}, 8, false)
		f.begin([]*side{p}, []*side{d})
		r := f.begun(p, d, askOf(7, 40), 40)
		if got := r.end(time.Second); got.Complete || got.Kind != messages.CauseKind_CAUSE_PLAN_DIFFERS || got.Bytes > 0 {
			t.Errorf("the room ended with %+v, want a plan mismatch", got)
		}
		if got := f.room(p, d, askOf(9, 40)).carry(time.Second); !got.Complete {
			t.Errorf("the next room ended with %+v", got)
		}
	})
}

// Writes take four paths with different delays, and the Done message overtakes most of them.
func TestNoRoomIsCompleteBeforeItsLastByte(t *testing.T) {
	withFixture(t, func(f *fixture) {
		var paths *overtaking
		f.configure(func(host string, c *node.Config) {
			c.Rooms.WriteBytes = 1024
			if host == "10.0.0.1" {
				paths = overtake(c.Embed.Providers[0])
				c.Embed.Providers[0] = paths
			}
		})
		m := harness.ModelOf(2, 2, 64)
		p := f.side("p", kv.Deployment{Model: m}, 64, true)
		d := f.side("d", kv.Deployment{Model: m}, 64, false)
		f.begin([]*side{p}, []*side{d})
		f.runMany(p, d, 200, 16) // 10 writes per room
		if n := paths.late.Load(); n < 1000 {
			t.Errorf("only %d writes were overtaken", n)
		}
	})
}

// Decode restarts with the same name, address, pool and keys. After the old rooms are forgotten, the
// previous incarnation's messages and a write that it had granted are replayed. None may have an effect.
func TestMessagesAndGrantsOfAnOldIncarnationAreIgnored(t *testing.T) {
	withFixture(t, func(f *fixture) {
		var mu sync.Mutex
		var received []*messages.Envelope // from decode to prefill
		to := map[string]bool{}           // the actors that received them
		var rogue *replayer
		keep := func(next actor.ReceiverFunc) actor.ReceiverFunc {
			return func(c actor.ReceiverContext, e *actor.MessageEnvelope) {
				if m, ok := e.Message.(*messages.Envelope); ok && strings.HasPrefix(c.Self().GetId(), "kvferry/peers/d-") {
					mu.Lock()
					received, to[c.Self().GetId()] = append(received, proto.CloneOf(m)), true
					mu.Unlock()
				}
				next(c, e)
			}
		}
		f.configure(func(host string, c *node.Config) {
			if host == "10.0.0.1" {
				rogue = newReplayer(c.Embed.Providers[0])
				c.Embed.Providers[0] = rogue
				c.Embed.Base = append(c.Embed.Base, actor.WithReceiverMiddleware(keep))
			}
		})
		p := f.side("p", kv.Deployment{Model: harness.SmallModel()}, 32, true)
		d := f.side("d", kv.Deployment{Model: harness.SmallModel()}, 32, false)
		f.begin([]*side{p}, []*side{d})
		if got := f.room(p, d, askOf(1, 100)).carry(time.Second); !got.Complete {
			t.Errorf("the old incarnation: %+v", got)
		}
		used := rogue.last()
		f.Crash(d.on[0])
		time.Sleep(130 * time.Second) // outcomes are forgotten after two minutes
		mu.Lock()
		old := received
		received = nil
		mu.Unlock()
		again := f.side("d", kv.Deployment{Model: harness.SmallModel()}, 32, false, f.Start("d", d.on[0].Host))
		if err := p.on[0].WaitPaired(f.Ctx(10*time.Second), "p", "d"); err != nil {
			t.Error(err)
		}
		if got := f.room(p, again, askOf(3, 100)).carry(time.Second); !got.Complete {
			t.Errorf("the new incarnation: %+v", got)
		}
		r := f.begun(p, again, askOf(5, 100), 50)
		time.Sleep(100 * time.Millisecond)
		before := f.holding(p.engines[0])
		mu.Lock()
		for id := range to {
			for _, m := range old {
				p.on[0].Fabric.System().Root.Send(actor.NewPID(p.on[0].Fabric.Address(), id), proto.CloneOf(m))
			}
		}
		mu.Unlock()
		if got := rogue.again(used); got.Outcome != rdma.Refused {
			t.Errorf("a write that the old incarnation had permitted: %s", got.Outcome)
		}
		time.Sleep(100 * time.Millisecond)
		if now := f.holding(p.engines[0]); now.Rooms != before.Rooms || now.PagesFree != before.PagesFree {
			t.Errorf("the replayed messages changed %+v to %+v", before, now)
		}
		r.compute(100)
		if got := r.end(time.Second); !got.Complete {
			t.Errorf("the room that was open during the replay: %+v", got)
		}
		mu.Lock()
		defer mu.Unlock()
		if len(old) < 5 || len(to) != 2 {
			t.Errorf("%d messages of the old incarnation were sent again, to %d actors", len(old), len(to))
		}
	})
}
