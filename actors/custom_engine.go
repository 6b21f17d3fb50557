package actors

import (
	"fmt"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/internal/engine"
	"kvferry/messages"
	"kvferry/transfer"
)

// This file has the building blocks for custom engine actors, which manage pages themselves instead
// of calling Serve. They share their routing with Serve: both use engine.Router.
// They are deprecated: they keep working, and gain no features.

// RoomBase is what a custom engine actor keeps of a room. An actor that sends PostWrite must also handle
// WriteNotTaken, which is routine while a link wakes: pass it to the room's sender as transfer.NotTaken.
//
// Deprecated: Give the engine node.OwnPages, which leaves the pages to the host and the rooms to KVFerry.
type RoomBase struct {
	ID      messages.RoomID
	PID     *actor.PID // nil once the room's actor has exited
	Pairing *messages.Pairing
	Peer    string // the instance on the other side; empty while unknown
	Ended   func(*Ended)
	Outcome *messages.Outcome
	Excused bool // prefill: no receiver needed anything from this engine
	Closed  bool // the room has reported transfer.Closed
}

// Finish sets the outcome, replacing any earlier one. Only the first call of Finish calls Ended.
func (r *RoomBase) Finish(o *messages.Outcome, bytes, copies uint64) {
	r.Outcome = o
	if r.Ended != nil {
		r.Ended(&Ended{Outcome: o, Excused: r.Excused, Bytes: bytes, Copies: copies})
		r.Ended = nil
	}
}

// customRoom implements engine.Entry.
type customRoom RoomBase

func (r *customRoom) SetPairing(p *messages.Pairing) { r.Pairing = p }

func (r *customRoom) View() engine.State {
	return engine.State{ID: r.ID, Peer: r.Peer, Pairing: r.Pairing, Outcome: r.Outcome, Closed: r.Closed}
}

// flush carries out the effects that the router has queued.
func (e *Engine) flush(c actor.Context) {
	e.supervisor = c.Parent()
	for _, effect := range e.router.Flush() {
		if d, ok := effect.(*engine.Deliver); ok {
			for _, ev := range d.Events {
				e.TellID(c, d.Room, ev)
			}
		} else {
			e.carry(c, effect)
		}
	}
}

// Add registers a room and spawns its actor.
//
// Deprecated: See RoomBase.
func (e *Engine) Add(c actor.Context, r *RoomBase, props *actor.Props) {
	e.router.Add((*customRoom)(r))
	r.PID = e.spawn(c, r.ID, props)
	e.byActor[r.PID.Id] = r
}

// Remove forgets a room. Its actor must have exited, and nothing of it may be in flight.
func (e *Engine) Remove(r *RoomBase) { e.router.Remove(r.ID) }

// Room returns an open room, or nil.
func (e *Engine) Room(id messages.RoomID) *RoomBase { return (*RoomBase)(e.router.Rooms[id]) }

// Open returns the number of open rooms.
func (e *Engine) Open() int { return len(e.router.Rooms) }

// Earlier returns an earlier attempt of a room if that attempt has no outcome yet. Otherwise it returns nil.
func (e *Engine) Earlier(id messages.RoomID) *RoomBase { return (*RoomBase)(e.router.Earlier(id)) }

// EachRoom calls f for every open room, in the order of their IDs.
func (e *Engine) EachRoom(f func(*RoomBase)) {
	for r := range e.router.Each {
		f((*RoomBase)(r))
	}
}

// OnTerminated queues a RoomGone behind the last messages of a room's actor.
func (e *Engine) OnTerminated(c actor.Context, m *actor.Terminated) {
	if !e.stopping { // the supervisor cleans up after a stopped engine
		c.Send(c.Self(), &RoomGone{Actor: m.Who})
	}
}

// ByActor returns the room of an actor that has exited, or nil, and clears the room's PID.
func (e *Engine) ByActor(pid *actor.PID) *RoomBase {
	r := e.byActor[pid.Id]
	delete(e.byActor, pid.Id)
	if r != nil {
		r.PID = nil
	}
	return r
}

// Tell sends an event to a room, if it is still running.
func (e *Engine) Tell(c actor.Context, r *RoomBase, ev transfer.Event) {
	if r != nil && r.PID != nil && !r.Closed {
		c.Send(r.PID, &RoomEvent{Event: ev})
	}
}

// TellID is like Tell but takes the room's ID.
func (e *Engine) TellID(c actor.Context, id messages.RoomID, ev transfer.Event) {
	e.Tell(c, e.Room(id), ev)
}

// Send sends a message about a room to another engine.
func (e *Engine) Send(c actor.Context, r *RoomBase, to messages.Engine, body any) {
	e.router.Send(r.ID, r.Pairing, to, body)
	e.flush(c)
}

// RegionsOf returns the regions and the node of a member of the room's pairing.
func (e *Engine) RegionsOf(r *RoomBase, of messages.Engine) ([]*messages.Region, messages.Node, bool) {
	m, ok := engine.Member(r.Pairing, of)
	return m.Regions, m.Node, ok
}

// Fence asks to end a generation with the node of one of the room's peers.
func (e *Engine) Fence(c actor.Context, r *RoomBase, f transfer.Fence) {
	e.carry(c, engine.FenceFor(r.ID, e.router.PairingOf(r.Pairing, f.Peer.Instance), f))
}

// Pair gives an unpaired room the current pairing with its peer, if there is one.
func (e *Engine) Pair(c actor.Context, r *RoomBase) {
	e.router.Pair((*customRoom)(r))
	e.flush(c)
}

// OnLink passes a message about a link or a pairing to the rooms. It reports whether m was one.
func (e *Engine) OnLink(c actor.Context, m any) bool {
	defer e.flush(c)
	return e.router.OnLink(m)
}

// Arrival is a message about a room, unpacked.
type Arrival struct {
	ID   messages.RoomID
	From messages.Engine
	Body any
	Room *RoomBase // nil if the room is not open
}

// Arrive checks a message from a node and reports whether the engine must act on it. If not, Arrive
// has answered or discarded the message. Arrive calls opens(body) to ask whether the message may open a
// room. If the message belongs to a later attempt of an open room, Arrive calls supersede, which must abort
// the earlier attempt.
func (e *Engine) Arrive(c actor.Context, m *FromPeer, opens func(body any) bool, supersede func(*RoomBase)) (Arrival, bool) {
	a, ok := e.router.Arrive(e.Env.Clock.Now(), m, opens, func(r *customRoom) { supersede((*RoomBase)(r)) })
	e.flush(c)
	if _, dropped := a.Body.(*messages.Dropped); dropped { // pass on a Dropped only if opens accepts it
		ok = ok && opens(a.Body)
	}
	return Arrival{a.ID, a.From, a.Body, e.Room(a.ID)}, ok
}

// Unfit returns why a peer instance is incompatible, or nil.
func (e *Engine) Unfit(peer string) *messages.Cause { return e.router.Unfit[peer] }

// Superseded returns the outcome of an attempt that a later attempt replaces.
func (e *Engine) Superseded(id messages.RoomID, by uint32) *messages.Outcome {
	return e.router.Superseded(id, by)
}

// EndedError returns a *RefusedError if a room has ended or a later attempt has begun.
func (e *Engine) EndedError(id messages.RoomID) error {
	if cause := e.router.Ended(e.Env.Clock.Now(), id); cause != nil {
		return &RefusedError{Room: id, Kind: cause.Kind, Text: "it has ended: " + cause.Text}
	}
	return nil
}

// Cause returns a cause with this engine as its origin.
func (e *Engine) Cause(kind messages.CauseKind, text string) *messages.Cause {
	return messages.NewCause(kind, text, e.Self.String())
}

// Hold returns a snapshot of what the engine holds: its rooms, records and pairs, and the usage of its
// pools. waiting is the number of queued callers.
func (e *Engine) Hold(p *Pools, waiting int) Holding { return e.router.Hold(p, waiting) }

// OnDrain starts draining. waiting is the number of queued callers.
func (e *Engine) OnDrain(m *DrainEngine, waiting int) {
	e.draining, e.drained = true, append(e.drained, m.Done)
	e.Drained(waiting)
}

// Draining reports whether the engine must refuse new rooms.
func (e *Engine) Draining() bool { return e.draining }

// Drained answers all DrainEngine messages if no room is open and no caller is queued.
func (e *Engine) Drained(waiting int) {
	if e.Open() == 0 && waiting == 0 {
		for _, done := range e.drained {
			done()
		}
		e.drained = nil
	}
}

// Stop fails a pending attach and the rooms that Add registered. The supervisor ends what they have in flight.
func (e *Engine) Stop() {
	e.stopping = true
	e.attached(fmt.Errorf("engine %s was stopped", e.Self))
	e.EachRoom(func(r *RoomBase) { r.Finish(&messages.Outcome{Cause: detached(e.Self)}, 0, 0) })
}
