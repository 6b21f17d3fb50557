package failures

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// A message loses its first three copies in a break that is too short to make the link suspect. The fourth is due 3 s later.
func TestANewControlConnectionEndsThePauseOfALostMessage(t *testing.T) {
	for _, lost := range []string{"Grant", "Done"} {
		t.Run(lost, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				o := harness.NewOne(w)
				send := o.Open(1, 32)
				o.P.Fill(1, send.Place(), 0, 32)
				o.Recv(2, 32) // keeps the link up
				var receive harness.Receive
				if lost == "Done" {
					receive = o.Recv(1, 32)
				}
				time.Sleep(time.Second)
				w.Net.CutMessages(o.A.Host, o.B.Host)
				send.Chunk(32)
				if lost == "Grant" {
					receive = o.Recv(1, 32)
				}
				time.Sleep(1100 * time.Millisecond)
				w.Net.Heal(o.A.Host, o.B.Host)
				checkCompletesAtOnce(w, o, receive)
			})
		})
	}
}

// Prefill lacks the pair for a while, and so drops the grant without a word.
func TestAFactEndsThePauseOfADroppedGrant(t *testing.T) {
	for _, fact := range []string{"the pair forms", "prefill says that it has the room"} {
		t.Run(fact, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				pairUp := recordPairUp(w)
				o := harness.NewOne(w)
				tell := func(m *harness.Member, event any) {
					m.Fabric.System().Root.Send(actor.NewPID(m.Fabric.Address(), "kvferry/engines"), event)
					time.Sleep(time.Millisecond)
				}
				tell(o.A, &actors.PairDown{Prefill: "p", Decode: "d", Cause: &messages.Cause{Text: "a test"}})
				receive := o.Recv(1, 32)
				time.Sleep(5 * time.Second)
				tell(o.A, pairUp.Load())
				send := o.Open(1, 32)
				o.P.Fill(1, send.Place(), 0, 32)
				send.Chunk(32)
				if fact == "the pair forms" {
					tell(o.B, pairUp.Load())
				} else {
					w.Deliver(o.B, o.A, o.D, messages.NewRoom(messages.RoomID{Room: 1}, o.P.ID(), o.D.ID(), &messages.Inquired{Known: true}))
				}
				checkCompletesAtOnce(w, o, receive)
			})
		})
	}
}

// recordPairUp keeps the latest PairUp that any actor of the cluster gets.
func recordPairUp(w *harness.Cluster) *atomic.Pointer[actors.PairUp] {
	var last atomic.Pointer[actors.PairUp]
	watch, _ := harness.PanicOnce(func(string) bool { return true }, func(m any) bool {
		if up, ok := m.(*actors.PairUp); ok {
			last.Store(up)
		}
		return false
	})
	w.Config = func(_ string, c *node.Config) { watch(c) }
	return &last
}

func checkCompletesAtOnce(w *harness.Cluster, o *harness.One, receive harness.Receive) {
	w.T.Helper()
	if got, err := receive.Wait(w.Ctx(1500 * time.Millisecond)); err != nil || !got.Complete {
		w.T.Fatalf("got %+v, %v; want a complete room", got, err)
	}
	o.D.Check(1, receive.Place(), 0, 32)
}
