package scale

import (
	"crypto/rand"
	"fmt"
	"net"

	"kvferry/engine"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

// provider is the name in endpoints and region keys.
const provider = "sim"

// attach starts the pooled engine of a process.
func (p *process) attach() {
	h, layout := p.host, p.sim.layout
	id := messages.Engine{Instance: h.instance, Rank: h.kv.Rank, Incarnation: p.id.Incarnation}
	limits, _ := engine.Limits{}.Resolve() // the defaults are valid
	rooms, _ := transfer.Limits{}.Resolve()
	p.engine = engine.New(engine.Config{
		Self: id, Role: h.role, Layout: layout, MetaRows: poolRooms, Limits: limits, Rooms: rooms, NewTag: p.sim.unique,
		NewGrantID: func() (id rdma.GrantID) {
			rand.Read(id[:])
			return id
		},
	})
	p.engineAlarm.tick = func() { p.toEngine(engine.Tick{}) }
	d := pairing.Described{
		Engine: id, Role: h.role, Model: layout.Model, DP: layout.DP, PP: layout.PP, CP: layout.CP, TP: layout.TP, Split: layout.Split, Kv: *h.kv,
	}
	for _, size := range h.kv.RegionBytes {
		d.Regions = append(d.Regions, &messages.Region{
			Bytes: size, Keys: []*messages.RegionKey{{Provider: provider, Region: 1}},
			Verify: messages.Verify_VERIFY_OFF, // there are no bytes to sum
		})
	}
	p.toDirectory(pairing.Attach{Description: pairing.Describe(d)})
}

// toEngine stands in for the engine's actor.
func (p *process) toEngine(ev engine.Event) {
	p.sim.soon(func() {
		if !p.running() {
			return
		}
		for _, effect := range p.engine.Step(p.sim.now, ev) {
			p.carryEngine(effect)
		}
		p.engineAlarm.set(&p.sim.loop, p.engine.Deadline())
	})
}

// carryEngine carries out the effects of rooms that succeed. Any other effect fails the run.
func (p *process) carryEngine(effect engine.Effect) {
	switch e := effect.(type) {
	case engine.StartRoom:
		r := &room{p: p, machine: e.Room}
		r.alarm.tick = func() { r.send(transfer.Tick{}) }
		p.rooms[e.Room.ID] = r
		r.carry(e.Room.Start(p.sim.now))
	case *engine.Deliver:
		p.rooms[e.Room].send(e)
	case engine.StopRoom:
		p.toEngine(&engine.RoomExited{Room: p.rooms[e.Room].machine})
		delete(p.rooms, e.Room)
	case *engine.RoomEffects:
		p.toEngine(e)
	case engine.Callback:
		e()
	case *engine.ToPeer:
		p.toLink(e.Node, pairing.Submit{Body: e.Body})
	case *engine.LinkServed:
		p.toLink(e.Node, pairing.Served{})
	case *engine.UseLink:
		p.toLink(e.Node, pairing.Use{})
	case engine.Quiesce:
		p.toEngine(&engine.RoomQuiesced{Room: e.Room, Tag: e.Tag})
	case engine.StampMeta, engine.ClearMeta, engine.Ignored:
	default:
		p.sim.fail(fmt.Errorf("engine of %s: unexpected effect %T %+v", p.id, effect, effect))
	}
}

// room stands in for the actor of a sender or receiver, and for its transport. Writes move no bytes.
type room struct {
	p       *process
	machine *engine.Room
	alarm   alarm
}

// send passes an event to the room, unless it has stopped. r may be nil.
func (r *room) send(ev engine.Event) {
	if r == nil {
		return
	}
	r.p.sim.soon(func() {
		if r.p.rooms[r.machine.ID] == r {
			r.carry(r.machine.Step(r.p.sim.now, ev))
		}
	})
}

func (r *room) carry(effects []engine.Effect) {
	id := r.machine.ID
	for _, effect := range effects {
		switch e := effect.(type) {
		case engine.Install:
			r.send(&engine.GrantInstalled{Room: id, Grant: e.Grant})
		case engine.Post:
			r.write(e)
		case engine.Revoke:
			r.send(&engine.GrantRevoked{Room: id, Grant: e.Grant, Closed: true})
		case transfer.ReadMeta:
			r.send(transfer.MetaRead{Room: id})
		default:
			r.p.carryEngine(effect)
		}
	}
	r.alarm.set(&r.p.sim.loop, r.machine.Deadline())
}

// write completes a write in one round trip, if the session is up.
func (r *room) write(w engine.Post) {
	id, l := r.machine.ID, r.p.links[w.Receiver.Node]
	if l == nil || !l.connected {
		r.send(&engine.WriteNotTaken{Room: id, Write: w.Write, Err: net.ErrClosed})
		return
	}
	generation, arrival := l.session, rdma.Arrival{Count: 1}
	l.reach(func(back *link) {
		back.p.rooms[id].send(&engine.GrantArrived{Room: id, Grant: w.Grant, Generation: generation, Arrival: arrival, Bytes: w.Bytes})
		back.reach(func(*link) {
			r.send(&engine.WriteDone{
				Room: id, Write: w.Write, Generation: generation, Outcome: rdma.Landed, Bytes: w.Bytes, Arrivals: []rdma.Arrival{arrival},
			})
		})
	})
}
