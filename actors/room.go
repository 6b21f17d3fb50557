package actors

import (
	"github.com/asynkron/protoactor-go/actor"

	"kvferry/internal/engine"
	"kvferry/messages"
	"kvferry/transfer"
)

// roomActor is what a sender and a receiver share. The actor owns its engine.Room until it exits; then
// ownership returns to the engine.
type roomActor struct {
	engine *Engine // shared with the engine's actor, so read a field only if it is fixed after attaching
	room   *engine.Room
	timer  *Timer
	listed bool // in Env.routes
}

// side carries out the effects of a sender or a receiver, and may return an event that answers one.
type side interface {
	carryOut(c actor.Context, effect engine.Effect) transfer.Event
}

// roomProps returns the Props of a room's sender or receiver.
func (e *Engine) roomProps(room *engine.Room) *actor.Props {
	return e.Env.Props(func() actor.Actor {
		if e.Role == messages.Role_ROLE_PREFILL {
			return &sender{roomActor{engine: e, room: room}}
		}
		return &receiver{roomActor{engine: e, room: room}}
	})
}

// receive handles the messages that both sides get.
func (r *roomActor) receive(c actor.Context, s side) {
	switch m := c.Message().(type) {
	case *actor.Started:
		r.timer = NewTimer(r.engine.Env, c)
		r.carry(c, s, r.room.Start(r.engine.Env.Clock.Now()))
	case *engine.Deliver, *FromPeer:
		r.step(c, s, m)
	case viewRoom:
		c.Send(r.engine.pid, &roomViewed{r.room.ID, r.room.View()})
	case *Tick:
		if m.Live() {
			r.step(c, s, transfer.Tick{})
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

func (r *roomActor) step(c actor.Context, s side, ev engine.Event) {
	r.carry(c, s, r.room.Step(r.engine.Env.Clock.Now(), ev))
}

func (r *roomActor) carry(c actor.Context, s side, effects []engine.Effect) {
	e := r.engine
	if p := r.room.Pairing(); p != nil && !r.listed && !r.room.Closed() { // list the room before sending, so that replies find it
		r.listed = true
		e.Env.routes.rooms.put(roomKey{e.pid.Id, r.room.ID}, roomRoute{c.Self(), p})
	}
	var next transfer.Event
	for _, effect := range effects {
		if f, ok := effect.(*RoomEffects); ok {
			c.Send(e.pid, f)
		} else if answer := s.carryOut(c, effect); answer != nil {
			next = answer
		}
	}
	r.timer.At(r.room.Deadline())
	if r.room.Closed() {
		r.unlist()
	}
	if next != nil {
		r.step(c, s, next)
	}
}

func (r *roomActor) unlist() {
	if r.listed {
		r.listed = false
		r.engine.Env.routes.rooms.remove(roomKey{r.engine.pid.Id, r.room.ID})
	}
}
