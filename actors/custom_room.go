package actors

import (
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/messages"
	"kvferry/transfer"
)

// RoomEvent carries one event from a custom engine actor to a Room.
//
// Deprecated: See RoomBase.
type RoomEvent struct{ Event transfer.Event }

// Room is the actor of one room of a custom engine actor. It steps a machine and sends all effects
// to its parent as RoomEffects.
//
// Deprecated: See RoomBase.
type Room struct {
	env   *Env
	id    messages.RoomID
	begin func(now time.Time) (transfer.Machine, []transfer.Effect, error)

	machine transfer.Machine
	timer   *Timer
	outcome *messages.Outcome
	closed  bool
}

// NewRoom returns the Props of a Room. The actor calls begin once to create the machine, so an
// error or a panic in begin ends this room only.
//
// Deprecated: See RoomBase.
func NewRoom(env *Env, id messages.RoomID, begin func(now time.Time) (transfer.Machine, []transfer.Effect, error)) *actor.Props {
	return env.RoomProps(func() actor.Actor { return &Room{env: env, id: id, begin: begin} })
}

// Receive implements actor.Actor.
func (r *Room) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		r.timer = NewTimer(r.env, c)
		machine, effects, err := r.begin(r.env.Clock.Now())
		r.machine = machine
		if err != nil {
			panic(err)
		}
		r.carry(c, effects)
	case *RoomEvent:
		r.step(c, m.Event)
	case *Tick:
		if m.Live() {
			r.step(c, transfer.Tick{})
		}
	case *actor.Stopping:
		if r.timer != nil {
			r.timer.Stop()
		}
	case *actor.Stopped, *actor.Restarting:
	default:
		r.env.Unexpected(c)
	}
}

func (r *Room) step(c actor.Context, ev transfer.Event) {
	if !r.closed {
		r.carry(c, r.machine.Step(r.env.Clock.Now(), ev))
	} else if in, ok := ev.(transfer.Received); ok { // the engine did not know yet that the room had closed
		if reply := transfer.AnswerFor(r.outcome, in.Body); reply != nil {
			r.carry(c, []transfer.Effect{transfer.Send{To: in.From, Body: reply}})
		}
	}
}

func (r *Room) carry(c actor.Context, effects []transfer.Effect) {
	if len(effects) > 0 {
		c.Send(c.Parent(), &RoomEffects{Room: r.id, Effects: effects})
	}
	for _, effect := range effects {
		switch e := effect.(type) {
		case transfer.Record:
			r.outcome = e.Outcome
		case transfer.Closed:
			r.closed = true
		}
	}
	r.timer.At(r.machine.Deadline())
}
