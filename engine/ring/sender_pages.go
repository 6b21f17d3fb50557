package ring

import (
	"bytes"
	"errors"

	"kvferry/engine/packing"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// pagesCargo is the cargo of a part that carries writes of a room.
type pagesCargo struct {
	*part
	tx *sender
}

func (tx *sender) beginPart(f *flow) {
	p := tx.newPart(f)
	p.cargo, p.isUncut = pagesCargo{p, tx}, true
	if f.toRing {
		tx.ask(p)
	} else {
		tx.claimSlot(p)
	}
}

func (p pagesCargo) request() *messages.RingAsk {
	if o := p.tx.outboxes.outboxFor(p.part); o != nil {
		return &messages.RingAsk{Outbox: o.made, Only: p.flow.barred}
	}
	return &messages.RingAsk{}
}

// onSlot chooses the way of a part that has a slot at the receiver. It waits for a mapping only if it has no other way.
func (p pagesCargo) onSlot(slot *messages.RingSlot) {
	switch o := p.tx.outboxes.outboxFor(p.part); {
	case o != nil && bytes.Equal(slot.GetMapped(), o.made.GetName()):
		p.tx.enter(p.part, awaitingOutbox, nil)
		o.waiting = append(o.waiting, p.part)
	case p.flow.barred:
		p.wait = toMap(p.flow.To, p.flow.From)
	default:
		p.tx.claimSlot(p.part)
	}
}

// claimSlot goes on with a part that has a place at the receiver. Because the sender's slot is taken last, a
// receiver that has stopped holds few of them, and two rings cannot wait for each other.
func (tx *sender) claimSlot(p *part) {
	f := p.flow
	if p.ring == nil {
		tx.cut(p)
		tx.move(p)
		return
	}
	tx.enter(p, queued, nil)
	p.ours = claim{peer: f.To, got: func() { tx.gather(p) }}
	p.ring.enqueue(&p.ours)
}

func (tx *sender) gather(p *part) {
	f := p.flow
	tx.cut(p)
	tx.enter(p, gathering, nil)
	order := Order{Engine: f.From, Room: f.Room, Offset: p.ours.offset, Bytes: p.packed.End(), Table: p.packed.Table(packing.Source)}
	if p.outboxSlot != nil {
		order.Outbox, order.Offset = p.outboxSlot.outbox.id, p.outboxSlot.offset
	}
	tx.give(order, func(err error) {
		switch {
		case p.state == ended:
			tx.releaseOurs(p)
		case err != nil:
			tx.enter(p, queued, nil)
			tx.endFlow(f, rdma.Refused, err)
			if p.outboxSlot != nil { // as after a failed scatter
				tx.outboxes.leaveOutbox(f.lane.link, f.way(), err)
			}
		case p.outboxSlot != nil:
			t := p.packed.Table(packing.Target)
			tx.tellPages(p, &messages.RingFilled{Pieces: t.Pieces, Units: t.Units, Outbox: p.outboxSlot.outbox.made.GetName(), Twin: p.outboxSlot.offset}, nil)
		default:
			tx.move(p)
		}
	})
}

func (p pagesCargo) aim(e *Move) {
	f := p.flow
	from, to := kv.Place{Offset: p.ours.offset}, kv.Place{Offset: p.theirs}
	from.Region, _ = Of(f.Source.Regions)
	to.Region, _ = Of(f.Target.Regions)
	switch {
	case f.ring == nil:
		e.Copies = p.packed.Through(packing.Target, to)
	case f.toRing:
		e.Copies = p.packed.Between(from, to)
	default:
		e.Copies = p.packed.Through(packing.Source, from)
	}
}

func (c pagesCargo) onMoved(ev Moved) {
	tx, p := c.tx, c.part
	f, k := p.flow, p.flow.lane.link
	var invalid *rdma.RangeError
	switch {
	case ev.Outcome == rdma.Unknown:
		if f.toRing { // arrivals in a slot do not reach the room
			ev.Arrivals = nil
		}
		// Bytes may still land, and the room posts its writes again only in the next generation. A quiesced room posts
		// nothing, and its fence would use up the posts of other rooms' writes, which a slow link keeps in flight.
		// A silent session is ending already, and a fence would hide the reason from its link.
		if f.err != errQuiesced && !errors.Is(ev.Err, rdma.ErrSilent) {
			tx.emit(Fence{Node: k.node, Generation: k.generation, Reason: "a write of a ring has an unknown outcome"})
		}
		tx.endPart(p, rdma.Unknown, ev.Err, ev.Arrivals)
		tx.endFlow(f, rdma.NotPosted, ev.Err)
	case ev.Outcome == rdma.Refused, errors.As(ev.Err, &invalid):
		tx.endPart(p, rdma.Refused, ev.Err, nil)
		tx.endFlow(f, rdma.Refused, ev.Err)
	case ev.Outcome == rdma.Landed && !f.toRing:
		tx.land(p, ev.Arrivals)
	case f.outcome != 0:
		tx.abandon(p)
		tx.sweep(f)
	case ev.Outcome == rdma.NotPosted:
		tx.pauseMove(p)
	default:
		t := p.packed.Table(packing.Target)
		tx.tellPages(p, &messages.RingFilled{Pieces: t.Pieces, Units: t.Units}, ev.Arrivals)
	}
}

// tellPages says where the bytes of a part belong.
func (tx *sender) tellPages(p *part, filled *messages.RingFilled, arrivals []rdma.Arrival) {
	tx.tell(p, filled, arrivals)
	if p.landsWhenTold() {
		p.flow.told = true
		tx.report(p, rdma.Landed, nil, p.arrival())
	}
}

func (p pagesCargo) onAnswer(r *messages.Ring) {
	if p.state == telling && r.GetScattered() != nil {
		p.tx.land(p.part, p.arrival())
	}
}

// landsWhenTold reports whether a part's room may vote before the part is scattered. The receiver's room waits for that by itself.
// But where the driver keeps an outbox, its bytes are undefined once prefill has died. Only a later vote shows that prefill lived.
func (p *part) landsWhenTold() bool {
	return p.outboxSlot == nil || !p.outboxSlot.outbox.made.GetKept()
}

func (tx *sender) land(p *part, arrivals []rdma.Arrival) {
	p.flow.lane.landedAt = tx.now
	if p.outboxSlot != nil {
		tx.ways.noteSound(p.flow.way())
	}
	tx.endPart(p, rdma.Landed, nil, arrivals)
	tx.sweep(p.flow)
}

// arrival returns what the receiver counts when it has scattered the part.
func (p *part) arrival() []rdma.Arrival {
	return []rdma.Arrival{{Stripe: stripeOf(p.outboxSlot != nil), Count: 1}}
}

func stripeOf(isOutbox bool) uint32 {
	if isOutbox {
		return paths.OutboxStripe
	}
	return paths.RingStripe
}
