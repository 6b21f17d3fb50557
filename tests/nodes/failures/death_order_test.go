package failures

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

// killAfter makes a room's actor panic right after it has handled a message. Its Terminated is a
// system message, and may overtake what the room has sent to its engine.
func killAfter(engine string, when func(any) bool, killed *atomic.Bool) func(*node.Config) {
	middleware := func(next actor.ReceiverFunc) actor.ReceiverFunc {
		return func(c actor.ReceiverContext, e *actor.MessageEnvelope) {
			if strings.Contains(c.Self().GetId(), engine) && strings.Contains(c.Self().GetId(), "/room-") && when(e.Message) && killed.CompareAndSwap(false, true) {
				next(c, e)
				panic("injected fault after the message")
			}
			next(c, e)
		}
	}
	return func(c *node.Config) {
		c.Embed.Base = append(c.Embed.Base, actor.WithReceiverMiddleware(middleware))
	}
}

// A room actor's Terminated message may overtake its last effects, which must still be carried out.
func TestADeadRoomsEffectsRunBeforeItsCleanup(t *testing.T) {
	for name, kill := range map[string]struct {
		engine string
		when   func(any) bool
	}{
		"sender at its grant":         {"p-dp0-pp0-cp0-tp0", roomEvent[transfer.Received]}, // its effects: GrantAck, Post
		"sender at its last landing":  {"p-dp0-pp0-cp0-tp0", is[*actors.WriteDone]},        // Done
		"receiver at its start":       {"d-dp0-pp0-cp0-tp0", is[*actor.Started]},           // InstallGrant
		"receiver at its last revoke": {"d-dp0-pp0-cp0-tp0", is[*actors.GrantRevoked]},     // Record, Finish, Send outcome
	} {
		t.Run(name, func(t *testing.T) {
			harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
				var killed atomic.Bool
				inject := killAfter(kill.engine, kill.when, &killed)
				var spies []*harness.Spy
				w.Config = func(host string, c *node.Config) {
					inject(c)
					s := &harness.Spy{Provider: c.Embed.Providers[0], Grants: map[rdma.GrantID]bool{}}
					spies = append(spies, s)
					c.Embed.Providers[0] = s
				}
				o := harness.NewOne(w)
				r := o.Recv(1, 64)
				s := o.Open(1, 64)
				o.P.Fill(1, s.Place(), 0, 64)
				s.Chunk(64)
				sent, err := s.Wait(w.Ctx(5 * time.Minute))
				got, err2 := r.Wait(w.Ctx(5 * time.Minute))
				if errors.Is(err, context.DeadlineExceeded) || errors.Is(err2, context.DeadlineExceeded) {
					t.Errorf("a caller got no result: prefill %v, decode %v", err, err2)
				}
				if sent.Complete != got.Complete && sent.Kind != messages.CauseKind_CAUSE_UNKNOWN_OUTCOME && got.Kind != messages.CauseKind_CAUSE_UNKNOWN_OUTCOME {
					t.Errorf("two outcomes: prefill %v (%s) %v, decode %v (%s) %v", sent.Complete, sent.Cause, err, got.Complete, got.Cause, err2)
				}
				t.Logf("prefill %+v; decode %+v", sent, got)
				if !killed.Load() {
					t.Error("nothing was killed")
				}
				r.Free()
				s.Free()
				time.Sleep(3 * time.Minute)
				for _, e := range []*harness.Engine{o.P, o.D} {
					h, err := e.Holding(w.Ctx(time.Second))
					if err != nil || h.Rooms != 0 || h.PagesFree != h.PagesTotal || h.RowsFree != h.RowsTotal {
						t.Errorf("not at rest: %+v %v", h, err)
					}
				}
				for i, s := range spies {
					if n := s.Open(); n > 0 {
						t.Errorf("node %d: %d grants are in force, and no room is open", i, n)
					}
				}
			})
		})
	}
}
