package actors

import (
	"github.com/asynkron/protoactor-go/actor"

	"kvferry/internal/engine"
	"kvferry/transfer"
)

// roomActor is the sender or receiver of one room. The actor owns its engine.Room until it exits; then
// ownership returns to the engine.
type roomActor struct {
	engine *Engine // shared with the engine's actor, so read a field only if it is fixed after attaching
	room   *engine.Room
	timer  *Timer
	listed bool // in Env.routes
}

// Receive implements actor.Actor.
func (r *roomActor) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		r.timer = NewTimer(r.engine.Env, c)
		r.carry(c, r.room.Start(r.engine.Env.Clock.Now()))
	case *engine.Deliver, *FromPeer, *WriteDone, *WriteNotTaken, *GrantInstalled, *GrantArrived, *GrantRevoked:
		r.step(c, m)
	case viewRoom:
		c.Send(r.engine.pid, &roomViewed{r.room.ID, r.room.View()})
	case *Tick:
		if m.Live() {
			r.step(c, transfer.Tick{})
		}
	case *actor.Stopping:
		r.unlist()
		if r.timer != nil {
			r.timer.Stop()
		}
	case *actor.Stopped, *actor.Restarting:
	default:
		r.engine.Env.Unexpected(c)
	}
}

func (r *roomActor) step(c actor.Context, ev engine.Event) {
	r.carry(c, r.room.Step(r.engine.Env.Clock.Now(), ev))
}

func (r *roomActor) carry(c actor.Context, effects []engine.Effect) {
	e, id := r.engine, r.room.ID
	if p := r.room.Pairing(); p != nil && !r.listed && !r.room.Closed() { // list the room before sending, so that replies find it
		r.listed = true
		e.Env.routes.rooms.put(roomKey{e.pid.Id, id}, roomRoute{c.Self(), p})
	}
	var next transfer.Event
	for _, effect := range effects {
		switch f := effect.(type) {
		case engine.Post:
			c.Send(e.Transport, &PostWrite{
				Owner: e.pid, Room: id, Tag: f.Tag, Node: f.Receiver.Node, Write: f.Write, Grant: f.Grant,
				Source: e.Regions, Target: f.Receiver.Regions, Copies: f.Copies,
			})
		case engine.Install:
			c.Send(e.Transport, &InstallGrant{Owner: e.pid, Room: id, Grant: f.Grant, Writer: f.Node, Regions: e.Regions, Ranges: f.Ranges})
		case transfer.ReadMeta:
			stamped, _ := e.ReadMeta(f.Row)
			next = transfer.MetaRead{Room: stamped}
		case *RoomEffects:
			c.Send(e.pid, f)
		default:
			e.carryShared(c, effect)
		}
	}
	if r.timer.At(r.room.Deadline()); r.room.Closed() {
		r.unlist()
	}
	if next != nil {
		r.step(c, next)
	}
}

func (r *roomActor) unlist() {
	if r.listed {
		r.listed = false
		r.engine.Env.routes.rooms.remove(roomKey{r.engine.pid.Id, r.room.ID})
	}
}
