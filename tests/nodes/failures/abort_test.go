package failures

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// tap calls see for each envelope that a node's actors receive.
func tap(c *node.Config, see func(e *messages.Envelope)) {
	c.Embed.Base = append(c.Embed.Base, actor.WithReceiverMiddleware(func(next actor.ReceiverFunc) actor.ReceiverFunc {
		return func(ctx actor.ReceiverContext, e *actor.MessageEnvelope) {
			if m, ok := e.Message.(*messages.Envelope); ok {
				see(m)
			}
			next(ctx, e)
		}
	}))
}

// tally counts by name.
type tally struct {
	mu sync.Mutex
	n  map[string]int
}

func (c *tally) add(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.n == nil {
		c.n = map[string]int{}
	}
	c.n[name]++
}

func (c *tally) of(name string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.n[name]
}

func (c *tally) all() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return fmt.Sprint(c.n)
}

// In each case, decode's caller aborts a room twice in a row, at a different stage. Each kind of acknowledgement
// is sent at most once for that room. A failed sender sends Quiet to each receiver that gave it a grant, so
// prefill sends one Quiet if the abort fails the room.
// Messages of an unknown kind change nothing. Meanwhile, 24 other rooms run. They get the right bytes
// although they reuse the aborted room's pages. Each engine has enough metadata rows for all these rooms.
func TestEveryAbortIsAcknowledgedOnce(t *testing.T) {
	for _, c := range []struct {
		when   string
		after  time.Duration // from the request to the abort
		opens  time.Duration // from the request until prefill opens the room
		write  time.Duration // duration of each write
		revoke bool          // whether a revoke takes a second
		quiets int
	}{
		{when: "before prefill came", after: 10 * time.Millisecond, opens: 100 * time.Millisecond, quiets: 1},
		{when: "during the write", after: 150 * time.Millisecond, write: 20 * time.Millisecond, quiets: 1},
		{when: "after the last byte", after: 500 * time.Millisecond, revoke: true, quiets: 1},
		{when: "after the end", after: 5 * time.Second},
	} {
		t.Run(c.when, func(t *testing.T) {
			harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
				sent := &tally{}
				w.Fate = func(string, string, *rdma.Write) mem.Fate { return mem.Fate{Delay: c.write} }
				w.Config = func(host string, n *node.Config) {
					n.Rooms.WriteBytes = 1024
					tap(n, func(e *messages.Envelope) {
						if r := e.GetRoom(); r.GetRoom() == 1 {
							sent.add(strings.TrimPrefix(fmt.Sprintf("%T", r.Unwrap()), "*messages."))
						}
					})
					if c.revoke && host == "10.0.0.2" {
						n.Embed.Providers[0] = harness.SlowRevoke(n.Embed.Providers[0])
					}
				}
				o := harness.NewOne(w)
				others := &harness.Pair{Cluster: w, Prefill: []*harness.Engine{o.P}, Decode: o.D}
				var beside sync.WaitGroup
				for n := range 24 {
					beside.Go(func() { others.Complete(others.Carry(harness.Ask{Room: uint64(100 + n), Length: 32}, n%2 == 0)) })
				}
				r := o.Recv(1, 256)
				abort := func() { r.Abort("the client went away"); r.Abort("the client went away") }
				time.AfterFunc(c.after, abort)
				time.Sleep(c.opens)
				if s, err := o.P.Open(w.Ctx(time.Minute), node.SendRequest{Room: 1, Tokens: 256}); err == nil {
					o.P.Fill(1, s.Place(), 0, 256)
					s.Chunk(256)
					sent, err := s.Wait(w.Ctx(time.Minute))
					s.Free()
					if err != nil || sent.Complete != (c.when == "after the end") {
						t.Errorf("prefill ended with %+v, %v", sent, err)
					}
				} else if !strings.Contains(err.Error(), "the client went away") {
					t.Errorf("prefill was refused with %v", err)
				}
				if got, err := r.Wait(w.Ctx(time.Minute)); err != nil || got.Complete != (c.when == "after the end") {
					t.Errorf("decode ended with %+v, %v", got, err)
				}
				r.Free()
				for _, to := range []*harness.Member{o.A, o.B} { // messages of an unknown kind
					from, of := o.B, o.P
					if to == o.B {
						from, of = o.A, o.D
					}
					w.Deliver(to, from, of, nil)
				}
				beside.Wait()
				time.Sleep(10 * time.Second)
				abort()
				others.AtRest()
				t.Log(sent.all())
				if n := sent.of("Quiet"); n != c.quiets {
					t.Errorf("Quiet was sent %d times, want %d", n, c.quiets)
				}
				for _, ack := range []string{"OutcomeAck", "DeclinedAck", "QuietAck"} {
					if n := sent.of(ack); n > 1 {
						t.Errorf("%s was sent %d times, want at most once", ack, n)
					}
				}
				others.Complete(others.Carry(harness.Ask{Room: 2, Length: 256}, true))
			})
		})
	}
}
