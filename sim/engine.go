package sim

import (
	"fmt"
	"time"

	"kvferry/engine"
	"kvferry/messages"
	"kvferry/pairing"
)

// attachment stands in for the actor of an engine, from attach to detach. It steps an
// engine.Machine and carries out the effects.
type attachment struct {
	sim      *simulation
	p        *process
	server   *server
	id       messages.Engine
	machine  *engine.Machine
	inbox    mailbox
	alarm    alarm
	rooms    map[messages.RoomID]*room // rooms with a running actor
	landed   landings
	detached bool

	// The socket of a naming engine.
	watchers       []*job
	calls, notices mailbox
	open           []engine.Held // requests that are neither complete nor quiet
	starved        bool          // what the engine has last reported
	thawAt         time.Duration // until when its process is frozen

	regions []*messages.Region
	ring    []byte // nil if the cache is mapped
	probe   []byte // nil unless the cache is exported
	scratch []byte // for the probes of an engine without a ring
	copier  copier
	mapper  mapper

	// For the oracle.
	aliveAt time.Time // when the machine last got Alive, by its clock
	callers map[messages.RoomID]*job
	parted  map[string]bool          // the prefill instances whose pair has ended, and has not formed again
	ended   map[messages.RoomID]bool // rooms whose outcome the machine has seen
}

func (e *attachment) send(ev engine.Event) { e.inbox.put(func() { e.step(ev) }) }

func (e *attachment) step(ev engine.Event) {
	if e.detached {
		return
	}
	if land, ok := ev.(*engine.WritesLand); ok {
		e.landed[land.Node] = e.p.time()
	}
	effects := e.stepWithBug(ev)
	e.noteDoomed(ev)
	e.noteEnded(ev, effects)
	for _, effect := range effects {
		e.carry(effect)
	}
	e.alarm.arm()
}

// carry carries out an effect of the machine. Rooms use it for the effect types that they share with the machine.
func (e *attachment) carry(effect engine.Effect) {
	sim, p := e.sim, e.p
	switch f := effect.(type) {
	case engine.StartRoom:
		e.startRoom(f.Room)
	case *engine.Deliver:
		if r := e.rooms[f.Room]; r != nil {
			r.garbleChunk(f)
			r.send(f)
		}
	case engine.StopRoom:
		if r := e.rooms[f.Room]; r != nil {
			r.exit()
		}
	case engine.StampMeta:
		engine.PutMeta(e.server.metaRow(f.Row), f.Room)
	case engine.ClearMeta:
		clear(e.server.metaRow(f.Row))
	case engine.Callback:
		f()
	case engine.Tell:
		e.notify(f.Notice)
	case *engine.Drop:
		p.supervisor.put(func() { p.stepDrops(f) })
	case *pairing.EngineSilent:
		e.checkSilent(f)
		p.toDirectory(*f)
	case *engine.ToPeer:
		p.sendToNode(f)
	case *engine.LinkServed:
		p.toLink(f.Node, pairing.Served{})
	case *engine.UseLink:
		p.toLink(f.Node, pairing.Use{})
	case *engine.FenceLink:
		p.toLink(f.Node, pairing.FenceWanted{Generation: f.Generation, Reason: f.Reason, Kind: f.Kind})
	case engine.Quiesce:
		p.nic.inbox.put(func() { p.nic.quiesce(e, f) })
	case engine.Revoke:
		p.raceOldFence(f.Grant)
		p.nic.inbox.put(func() { p.nic.revoke(e, f) })
	case engine.Quarantined:
		sim.covered.add(coverQuarantine)
		sim.trace(e.server.name, "", f.Room.String(), "pages are quarantined: %s", f.Reason)
	case engine.Replaced:
		sim.fail("replaced", "engine %s was replaced while it is attached", e.id)
	case *engine.Report:
		e.checkVerified(f)
	case engine.Ignored:
	default:
		panic(fmt.Sprintf("engine %s: unknown effect %T", e.id, effect))
	}
}

// answer sends an event of the transport to its room if that is reachable, or else to the engine.
func (e *attachment) answer(id messages.RoomID, ev engine.Event) {
	e.sim.noteWritten(ev)
	if r := e.rooms[id]; r.reachable() {
		r.send(ev)
	} else {
		e.send(ev)
	}
}

// landings holds the time of the last WritesLand of each node.
type landings map[messages.Node]time.Time

func (l landings) LandedAt(node messages.Node) time.Time { return l[node] }
