package ring

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/internal/paths"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// grant is a room's grant at an engine that has a ring, or may get a probe.
type grant struct {
	Install
	ring    *slots         // nil if the engine has none
	permit  *permit        // compiled for the first part
	inlets  []*inlet       // that have not ended
	failed  error          // why a part has failed; all later ones fail too
	verdict *messages.Ring // on the last probe
}

// inlet is the content of one slot, at its receiver. After it has ended, it remains until its slot is free.
type inlet struct {
	grant *grant
	link  *link
	part  uint64
	probe bool
	ring  *slots
	slot  claim
	ended bool

	// For a sender with an outbox.
	mapping  *mapping // of the outbox that it has last described
	only     bool     // the part goes through that or not at all
	promised bool     // the sender may have heard that it is mapped
	recalled bool     // the sender waits for the end of the order

	// The provider's grant for the slot.
	id      rdma.GrantID
	open    bool      // bytes may land under it
	fenceAt time.Time // set once it is revoked
	counted []rdma.Arrival
	bytes   uint64

	// Set when the sender has said what the slot holds.
	filled       *messages.RingFilled
	end, payload uint64
	ordered      bool // an order or a Read is not answered
}

var errClosed = errors.New("the grant is closed")

// onSender handles a sender's message about a part. The link keeps messages in order, and the sender asks
// only until it has the slot. So RingAsk for an unknown part is new, and RingFilled for one is a repeat.
func (m *Machine) onSender(k *link, r *messages.Ring) {
	id := rdma.GrantID(r.GetGrant())
	g := m.grants[id]
	if g == nil || g.Node != k.node {
		m.answer(k, id, r.GetPart(), errClosed)
		return
	}
	in := find(g.inlets, func(in *inlet) bool { return in.part == r.GetPart() })
	x, only := m.mappingFor(k, g, r.GetAsk()), r.GetAsk().GetOnly()
	if in != nil && x != nil && in.filled == nil {
		in.mapping, in.only = x, only
	}
	switch {
	case only && x != nil && x.err != nil && (in == nil || !in.promised):
		if in != nil {
			m.endInlet(in)
		}
	case g.failed == nil && g.verdict != nil && g.verdict.GetPart() == r.GetPart():
		m.emit(Send{k.node, g.verdict})
	case g.failed != nil, in == nil && r.GetFilled() != nil:
		m.answer(k, id, r.GetPart(), g.failed)
	case in == nil:
		m.beginInlet(&inlet{grant: g, link: k, part: r.GetPart(), probe: r.GetAsk().GetProbe(), ring: g.ring, mapping: x, only: only})
	case !in.slot.holds:
		m.explainWait(in)
	case in.filled != nil:
	case r.GetAsk() != nil:
		m.offer(in)
	case in.probe:
		m.onProbeFilled(in, r.GetFilled())
	default:
		m.onFilled(in, r.GetFilled())
	}
}

func (m *Machine) answer(k *link, grant rdma.GrantID, part uint64, err error) {
	r, scattered := k.message(grant, part), &messages.RingScattered{}
	if err != nil {
		scattered.Error = messages.CutText(err.Error(), errorBytesMost)
	}
	r.Body = &messages.Ring_Scattered{Scattered: scattered}
	m.emit(Send{k.node, r})
}

func (m *Machine) beginInlet(in *inlet) {
	g, k := in.grant, in.link
	if in.probe {
		in.ring = m.slotsFor(g.To)
	}
	if in.ring == nil || in.probe && !in.ring.scratch && !paths.Memory(in.ring.regions).ReachedBy(k.provider) {
		m.answer(k, g.Grant, in.part, fmt.Errorf("engine %s has no memory for such a part", g.To))
		return
	}
	in.slot = claim{peer: g.From, got: func() { m.openSlot(in) }}
	g.inlets, m.inlets, in.ring.waiting = append(g.inlets, in), append(m.inlets, in), append(in.ring.waiting, &in.slot)
	if len(g.inlets) > grantParts {
		m.failGrant(g, fmt.Errorf("parts under way: got %d, want at most %d", len(g.inlets), grantParts))
	}
}

func (m *Machine) openSlot(in *inlet) {
	g := in.grant
	if in.ring.err != nil {
		m.judge(in, &messages.RingProbed{Error: in.ring.err.Error()})
		return
	}
	at, bytes := kv.Place{Region: in.ring.region, Offset: in.slot.offset}, in.ring.bytes
	if in.probe {
		at, _ = in.ring.cell(&in.slot)
		bytes = ProbeBytes
	}
	in.id, in.open = m.newGrantID(), true
	m.bySlot[in.id] = in
	m.emit(OpenSlot{Engine: g.To, Writer: g.Node, Room: g.Room, Grant: in.id, Regions: in.ring.regions, Range: kv.Range{
		Region: at.Region, Offset: at.Offset, Bytes: bytes, Count: [2]uint32{1, 1}, Runs: []kv.Run{{Count: 1}},
	}})
	m.offer(in)
}

func (m *Machine) offer(in *inlet) {
	r, slot := in.link.message(in.grant.Grant, in.part), &messages.RingSlot{Grant: in.id[:], Offset: in.slot.offset}
	if in.probe {
		at, region := in.ring.cell(&in.slot)
		slot.Offset, slot.Probe = at.Offset, region
	}
	if in.mapping.isMapped() {
		slot.Mapped, in.promised = in.mapping.outbox.GetName(), true
	}
	r.Body = &messages.Ring_Slot{Slot: slot}
	m.emit(Send{in.link.node, r})
}

func tableOf(f *messages.RingFilled) Table { return Table{f.GetPieces(), f.GetUnits()} }

func inTwin(f *messages.RingFilled) bool { return len(f.GetOutbox()) > 0 }

func (m *Machine) onFilled(in *inlet, filled *messages.RingFilled) {
	g := in.grant
	var err error
	if in.end, in.payload, err = tableOf(filled).measure(g.ring.bytes); err == nil && g.permit == nil {
		g.permit, err = newPermit(g.Ranges)
	}
	if err == nil {
		err = g.permit.covers(tableOf(filled))
	}
	if err == nil && inTwin(filled) {
		err = in.mapping.covers(filled, in.end)
	}
	if err != nil {
		m.failGrant(g, err)
		return
	}
	in.filled = filled
	m.scatter(in)
}

func (m *Machine) onSlotArrived(ev SlotArrived) {
	if in := m.bySlot[ev.Grant]; in != nil {
		in.counted, in.bytes = addArrival(in.counted, ev.Arrival), in.bytes+ev.Bytes
		m.scatter(in)
	}
}

// arrived reports whether the part is visible in its slot. The sender's word alone does not show that.
func (in *inlet) arrived() bool {
	for _, want := range in.filled.GetArrivals() {
		if !slices.ContainsFunc(in.counted, func(a rdma.Arrival) bool { return a.Stripe == want.GetStripe() && a.Count >= want.GetCount() }) {
			return false
		}
	}
	return in.bytes >= in.payload || inTwin(in.filled) && !in.probe // the sender's engine has ended its gather
}

// scatter gives the order for a part, once it is both described and in its slot.
func (m *Machine) scatter(in *inlet) {
	if in.ended || in.ordered || in.filled == nil || !in.arrived() {
		return
	}
	g := in.grant
	in.ordered = true
	if in.probe {
		m.fetch(in)
		return
	}
	order := Order{Engine: g.To, Room: g.Room, Scatter: true, Offset: in.slot.offset, Bytes: in.end, Table: tableOf(in.filled)}
	if inTwin(in.filled) {
		order.Outbox, order.Offset = in.mapping.id, in.filled.GetTwin()
	}
	m.give(order, func(err error) {
		in.ordered = false
		if in.recalled {
			m.answerRecall(in.link.node, g.To, g.Grant, in.part)
		}
		switch {
		case in.ended:
		case err != nil:
			m.failGrant(g, err)
			if inTwin(in.filled) { // or a driver that refuses such copies would fail every room
				m.tellUnmapped(in.mapping, err)
			}
		default:
			m.emit(Arrived{Engine: g.To, Room: g.Room, Grant: g.Grant, Generation: in.link.generation, Stripe: stripeOf(inTwin(in.filled)), Bytes: in.payload})
			m.answer(in.link, g.Grant, in.part, nil)
		}
		m.endInlet(in)
	})
	m.closeSlot(in)
}

// failGrant refuses all parts under a grant. Their sender then fails the room.
func (m *Machine) failGrant(g *grant, err error) {
	g.failed = err
	for _, in := range slices.Clone(g.inlets) {
		m.answer(in.link, g.Grant, in.part, err)
		m.endInlet(in)
	}
}

func (m *Machine) onRevoke(id rdma.GrantID) {
	if g := m.grants[id]; g != nil {
		delete(m.grants, id)
		m.failGrant(g, errClosed)
	}
}

// endInlet ends a part, and frees its slot if neither the engine nor a peer can touch it. It may be repeated.
func (m *Machine) endInlet(in *inlet) {
	in.ended = true
	remove(&in.grant.inlets, in)
	m.closeSlot(in)
	if !in.open && !in.ordered {
		in.ring.release(&in.slot)
		remove(&m.inlets, in)
	}
}

func (m *Machine) closeSlot(in *inlet) {
	if in.open && in.fenceAt.IsZero() {
		in.fenceAt = m.now.Add(m.limits.Drain)
		m.wakeBy(in.fenceAt)
		m.emit(CloseSlot{in.id})
	}
}

func (m *Machine) onSlotClosed(ev SlotClosed) {
	in := m.bySlot[ev.Grant]
	if in == nil {
		return
	}
	delete(m.bySlot, ev.Grant)
	in.open = false
	if in.ended {
		m.endInlet(in)
	} else if ev.Err != nil {
		m.failGrant(in.grant, ev.Err)
	}
}

// tickInlets fences the writers that keep a slot open. Their rooms may have ended, and so cannot.
func (m *Machine) tickInlets() {
	for _, in := range m.inlets {
		if !in.open || in.fenceAt.IsZero() {
			continue
		}
		if !m.now.Before(in.fenceAt) {
			in.fenceAt = m.now.Add(m.limits.Drain)
			if k := m.linkOf(in.link.node); k == in.link {
				m.emit(Fence{Node: k.node, Generation: k.generation, Reason: "a revoke left a slot of a ring open", Cleanup: true})
			}
		}
		m.wakeBy(in.fenceAt)
	}
}
