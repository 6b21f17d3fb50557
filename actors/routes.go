package actors

import (
	"sync"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/engine"
	"kvferry/messages"
)

// routes lets the peer and transport actors reach engines and rooms without a forwarding hop.
type routes struct {
	engines table[messages.Engine, *actor.PID] // maintained by the supervisor of the engines
	rooms   table[roomKey, roomRoute]          // a room adds itself once it is paired, and removes itself when it closes
}

type roomKey struct {
	owner string // ID of the engine's actor
	room  messages.RoomID
}

type roomRoute struct {
	pid     *actor.PID
	pairing *messages.Pairing
}

// RoomOr returns the actor of a running room, or else owner, the actor of its engine.
func (e *Env) RoomOr(owner *actor.PID, id messages.RoomID) *actor.PID {
	if r, ok := e.routes.rooms.get(roomKey{owner.GetId(), id}); ok {
		return r.pid
	}
	return owner
}

// Route returns the actor that handles a message from a node: its room, its engine, or the supervisor.
func (e *Env) Route(from messages.Node, m *messages.Room, supervisor *actor.PID) *actor.PID {
	owner, ok := e.routes.engines.get(m.GetTo().Engine())
	if !ok || m.GetDroppedAck() != nil {
		return supervisor
	}
	if r, ok := e.routes.rooms.get(roomKey{owner.Id, m.ID()}); ok && engine.Direct(r.pairing, from, m) {
		return r.pid
	}
	return owner
}

// sendToNode sends a message of a room. Ranks on the same node reach each other without a peer actor.
func (e *Env) sendToNode(c actor.Context, m *ToPeer, self messages.Node, peer func(messages.Node) *actor.PID, supervisor *actor.PID) {
	if m.Node == self {
		c.Send(e.Route(self, m.Body.(*messages.Room), supervisor), (*FromPeer)(m))
	} else {
		c.Send(peer(m.Node), m)
	}
}

// table is a map that is safe for concurrent use. The zero value is empty.
type table[K comparable, V any] struct{ m sync.Map }

func (t *table[K, V]) put(k K, v V) { t.m.Store(k, v) }
func (t *table[K, V]) remove(k K)   { t.m.Delete(k) }

func (t *table[K, V]) get(k K) (V, bool) {
	stored, _ := t.m.Load(k)
	v, ok := stored.(V)
	return v, ok
}
