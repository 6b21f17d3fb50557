package sim

import (
	"time"

	"kvferry/engine"
	"kvferry/engine/ring"
	"kvferry/messages"
	"kvferry/transfer"
)

// room stands in for the actor of a sender or receiver. It steps an engine.Room and carries out the effects.
type room struct {
	engine  *attachment
	id      messages.RoomID
	machine *engine.Room
	inbox   mailbox
	alarm   alarm
	state   string // the state that was last traced

	startedAt time.Duration
	receivers replica           // a sender learns it from its first grant
	writers   []messages.Engine // the engines that a receiver has granted
	garbled   bool              // see garbleChunk
	released  bool              // it has reported that it no longer touches its pages
}

func (e *attachment) startRoom(machine *engine.Room) {
	r := &room{engine: e, id: machine.ID, machine: machine, inbox: mailbox{p: e.p}, startedAt: e.sim.now, receivers: e.server.replica()}
	r.alarm = alarm{p: e.p, due: machine.Deadline, tick: func() { r.step(transfer.Tick{}) }}
	e.rooms[r.id] = r
	r.send(nil)
	r.checkWatched(nil)
}

// reachable reports whether peers and the transport may bypass the engine. r may be nil.
func (r *room) reachable() bool { return r != nil && r.machine.Pairing() != nil && !r.machine.Closed() }

func (r *room) running() bool { return r.engine.rooms[r.id] == r }

func (r *room) send(ev engine.Event) { r.inbox.put(func() { r.step(ev) }) }

// step handles an event; nil starts the room. The actor may crash before the step, or after any of its effects.
func (r *room) step(ev engine.Event) {
	sim, now := r.engine.sim, r.engine.p.time()
	if !r.running() {
		return
	}
	crashes := sim.strikes(roomCrash, 30)
	var effects []engine.Effect
	switch {
	case crashes && sim.chance(2) == 0:
		r.crash()
		return
	case ev == nil:
		effects = r.machine.Start(now)
	default:
		effects = r.machine.Step(now, ev)
	}
	if sim.options.Story != nil && r.machine.State() != r.state {
		r.state = r.machine.State()
		sim.trace(r.engine.server.name, "", r.id.String(), "is %s after %T", r.state, ev)
	}
	if crashes {
		effects = effects[:sim.chance(len(effects)+1)]
		defer r.crash()
	}
	for _, effect := range effects {
		r.carry(effect)
	}
	r.alarm.arm()
}

func (r *room) carry(effect engine.Effect) {
	e, sim, n := r.engine, r.engine.sim, r.engine.p.nic
	switch f := effect.(type) {
	case engine.Post:
		r.checkRead()
		n.inbox.put(func() { n.post(r, f) })
	case engine.Install:
		r.writers = append(r.writers, f.Writer)
		if sim.chance(8) == 0 { // the transport is busy, for example with registering memory
			n.inbox.stall(sim.between(0, 2*time.Millisecond))
		}
		n.inbox.put(func() { n.install(r, f) })
	case ring.Sum:
		n.inbox.put(func() { n.sum(r, f) })
	case ring.Damaged:
		n.inbox.put(func() { n.stepRings(f) })
	case transfer.ReadMeta:
		stamped, _ := engine.Meta(e.server.metaRow(f.Row))
		r.send(transfer.MetaRead{Room: stamped})
	case *engine.RoomEffects:
		r.checkEffects(f.Effects)
		e.send(f)
	case *engine.ToPeer:
		r.noteGranted(f)
		r.noteDone(f)
		e.carry(f)
	default:
		e.carry(f)
	}
}

func (r *room) crash() {
	r.engine.sim.covered.add(coverRoomCrash)
	r.engine.sim.noteFact(r.id)
	r.engine.sim.trace(r.engine.server.name, "", r.id.String(), "the room's actor crashes")
	r.exit()
}

// exit ends the actor. The messages in its mailbox are lost.
func (r *room) exit() {
	delete(r.engine.rooms, r.id)
	r.engine.send(&engine.RoomExited{Room: r.machine})
}
