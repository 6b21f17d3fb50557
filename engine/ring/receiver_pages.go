package ring

import (
	"kvferry/engine/packing"
	"kvferry/kv"
	"kvferry/messages"
)

// pagesInlet is the content of an inlet that takes writes of a room.
type pagesInlet struct {
	*inlet
	rx *receiver
}

func (rx *receiver) beginPages(in *inlet) {
	in.ring, in.content = in.grant.ring, pagesInlet{in, rx}
	if in.ring == nil {
		rx.refuseInlet(in)
		return
	}
	rx.claimSlot(in)
}

func (c pagesInlet) open() {
	c.rx.openSlot(c.inlet, kv.Place{Region: c.ring.region, Offset: c.slot.offset}, c.ring.bytes)
}

func (c pagesInlet) describe(slot *messages.RingSlot) { slot.Offset = c.slot.offset }

func tableOf(f *messages.RingFilled) packing.Table {
	return packing.Table{Pieces: f.GetPieces(), Units: f.GetUnits()}
}

func inOutbox(f *messages.RingFilled) bool { return len(f.GetOutbox()) > 0 }

func (c pagesInlet) onFilled(filled *messages.RingFilled) {
	rx, in, g := c.rx, c.inlet, c.grant
	var err error
	if in.end, in.payload, err = tableOf(filled).Measure(g.ring.bytes); err == nil && g.permit == nil {
		g.permit, err = packing.NewPermit(g.Ranges)
	}
	if err == nil {
		err = g.permit.Covers(tableOf(filled))
	}
	if err == nil && inOutbox(filled) {
		err = in.mapping.covers(filled, in.end)
	}
	if err != nil {
		rx.failGrant(g, err)
		return
	}
	in.filled, in.isInOutbox = filled, inOutbox(filled)
	rx.unload(in)
}

// unload gives the order to scatter.
func (c pagesInlet) unload() {
	rx, in, g := c.rx, c.inlet, c.grant
	order := Order{Engine: g.To, Room: g.Room, Scatter: true, Offset: in.slot.offset, Bytes: in.end, Table: tableOf(in.filled)}
	if in.isInOutbox {
		order.Outbox, order.Offset = in.mapping.id, in.filled.GetTwin()
	}
	rx.give(order, func(err error) {
		in.ordered = false
		if in.recalled {
			rx.mappings.answerRecall(in.link.node, g.To, g.Grant, in.part)
		}
		switch {
		case in.ended && err == nil && g.failed == nil && rx.grants[g.Grant] == g:
			// Without this arrival, the room would ask for all writes of the generation again. The sender has forgotten the part.
			rx.emit(in.arrival())
		case in.ended:
		case err != nil:
			rx.failGrant(g, err)
			if in.isInOutbox { // or a driver that refuses such copies would fail every room
				rx.mappings.tellUnmapped(in.mapping, err)
			}
		default:
			rx.emit(in.arrival())
			rx.answer(in.link, g.Grant, in.part, nil)
		}
		rx.endInlet(in)
	})
	rx.closeSlot(in)
}

// arrival returns what the room counts for a scattered part.
func (in *inlet) arrival() Arrived {
	g := in.grant
	return Arrived{Engine: g.To, Room: g.Room, Grant: g.Grant, Generation: in.link.generation, Stripe: stripeOf(in.isInOutbox), Bytes: in.payload}
}
