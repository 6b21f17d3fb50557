package harness

import (
	"strings"
	"sync/atomic"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/pairing"
)

// Hold blocks an engine's actor twice in a row, for d each time. It returns when the first block begins.
func (m *Member) Hold(engine messages.Engine, d time.Duration) {
	in := make(chan bool, 2)
	for range 2 { // the second message waits in the mailbox, ahead of any that are sent later
		m.Fabric.System().Root.Send(actor.NewPID(m.Fabric.Address(), "kvferry/engines/"+actors.EngineActorName(engine)), &actors.Inspect{Reply: func(actors.Holding) {
			in <- true
			time.Sleep(d)
		}})
	}
	<-in
}

// PanicOnce returns a config change that makes one actor panic: the first whose ID satisfies matchID and
// whose message satisfies when. The returned flag is set at the panic.
func PanicOnce(matchID func(id string) bool, when func(message any) bool) (func(*node.Config), *atomic.Bool) {
	killed := &atomic.Bool{}
	middleware := func(next actor.ReceiverFunc) actor.ReceiverFunc {
		return func(c actor.ReceiverContext, e *actor.MessageEnvelope) {
			if matchID(c.Self().GetId()) && when(e.Message) && killed.CompareAndSwap(false, true) {
				panic("injected fault")
			}
			next(c, e)
		}
	}
	return func(c *node.Config) {
		c.Embed.Base = append(c.Embed.Base, actor.WithReceiverMiddleware(middleware))
	}, killed
}

// EngineActor returns a predicate that matches the actor IDs of engines whose names begin with place,
// such as "p" or "d-dp0-pp0-cp0-tp0". It does not match their rooms.
func EngineActor(place string) func(id string) bool {
	return func(id string) bool {
		return strings.HasPrefix(id, "kvferry/engines/"+place+"-") && !strings.Contains(id, "/room-")
	}
}

// ShortPeerTimeout is the lowest value of the setting peer-timeout. It gives a silence no more time than it takes to notice it.
const ShortPeerTimeout = 2 * time.Second

// NoticedWithin is the promised detection time: callers on all other nodes see a killed node's rooms fail within it. With
// ShortPeerTimeout, it also holds for a silent node.
const NoticedWithin = 3 * time.Second

// Sessions returns the number of data sessions that a node has open.
func (m *Member) Sessions() int {
	open := make(chan int, 1)
	m.Fabric.System().Root.Send(actor.NewPID(m.Fabric.Address(), "kvferry/transport"), &actors.InspectTransport{
		Reply: func(n actors.InFlight) { open <- n.Sessions },
	})
	return <-open
}

// WaitIdle waits until no node has a data session. It fails the test if that takes much longer than
// Limits.IdleAfter.
func (w *Cluster) WaitIdle() {
	w.T.Helper()
	time.Sleep(time.Second) // for handshakes that have no session yet
	limit := time.Now().Add(pairing.Limits{}.Resolve().IdleAfter + 5*time.Second)
	for _, m := range w.Nodes {
		for !m.Down && m.Sessions() > 0 {
			if time.Now().After(limit) {
				w.T.Errorf("sessions of %s: got %d, want 0", m.Self(), m.Sessions())
				return
			}
			time.Sleep(time.Second)
		}
	}
}
