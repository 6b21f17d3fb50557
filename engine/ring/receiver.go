package ring

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kvferry/engine/packing"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// receiver lends slots to senders, checks what they have put there against the grants, and has it scattered.
type receiver struct {
	*core
	mappings *mappings

	grants map[rdma.GrantID]*grant
	inlets []*inlet // oldest first
	bySlot map[rdma.GrantID]*inlet
}

// tellDamaged tells the writer's node itself, because a room's outcome has only the first cause of any rank.
func (rx *receiver) tellDamaged(ev Damaged) {
	if k := rx.linkOf(ev.Node); k != nil && (ev.Outbox || !rx.limits.NeedsDirect) {
		r := k.message(ev.Grant, 0)
		r.Body = &messages.Ring_Damaged{Damaged: &messages.RingDamaged{From: ev.From.Ref(), To: ev.To.Ref(), SinceMs: uint64(ev.Since.Milliseconds()), Outbox: ev.Outbox}}
		rx.emit(Send{ev.Node, r})
	}
}

// grant is a room's grant at an engine that has a ring, or may get a test write.
type grant struct {
	Install
	ring    *slots          // nil if the engine has none
	permit  *packing.Permit // compiled for the first part
	inlets  []*inlet        // that have not ended
	failed  error           // why a part has failed; all later ones fail too
	verdict *messages.Ring  // on the last test write
}

// content is what an inlet takes: pages, or a test write. It takes the steps in which those differ.
type content interface {
	open() // once the inlet has its slot
	describe(*messages.RingSlot)
	onFilled(*messages.RingFilled)
	unload() // once the bytes are described, and have arrived
}

// inlet is the way of one slot's content, at its receiver. After it has ended, it remains until its slot is free.
type inlet struct {
	grant   *grant
	link    *link
	part    uint64
	content content
	ring    *slots
	slot    claim
	ended   bool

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
	isInOutbox   bool
	ordered      bool // an order or a Read is not answered
}

// errClosed travels as its text, which senders compare.
var errClosed = errors.New("the grant is closed")

// onSender handles a sender's message about a part. The link keeps messages in order, and the sender asks
// only until it has the slot. So RingAsk for an unknown part is new, and RingFilled for one is a repeat.
func (rx *receiver) onSender(k *link, r *messages.Ring) {
	id := rdma.GrantID(r.GetGrant())
	g := rx.grants[id]
	if g == nil || g.Node != k.node {
		rx.answer(k, id, r.GetPart(), errClosed)
		return
	}
	in := find(g.inlets, func(in *inlet) bool { return in.part == r.GetPart() })
	x, only := rx.mappings.mappingFor(k, g, r.GetAsk()), r.GetAsk().GetOnly()
	if in != nil && x != nil && in.filled == nil {
		in.mapping, in.only = x, only
	}
	switch {
	case only && x != nil && x.err != nil && (in == nil || !in.promised):
		if in != nil {
			rx.endInlet(in)
		}
	case g.failed == nil && g.verdict != nil && g.verdict.GetPart() == r.GetPart():
		rx.emit(Send{k.node, g.verdict})
	case g.failed != nil, in == nil && r.GetFilled() != nil:
		rx.answer(k, id, r.GetPart(), g.failed)
	case in == nil && r.GetAsk().GetProbe():
		rx.beginTest(&inlet{grant: g, link: k, part: r.GetPart(), mapping: x, only: only})
	case in == nil:
		rx.beginPages(&inlet{grant: g, link: k, part: r.GetPart(), mapping: x, only: only})
	case !in.slot.holds:
		rx.explainWait(in)
	case in.filled != nil:
		rx.tellWait(in, &messages.RingWait{})
	case r.GetAsk() != nil && in.only && in.mapping.isPending(): // the mapping has its own limit
		rx.tellWait(in, &messages.RingWait{Text: toMap(g.To, g.From), Filling: true})
	case r.GetAsk() != nil:
		rx.offer(in)
	default:
		in.content.onFilled(r.GetFilled())
	}
}

func (rx *receiver) answer(k *link, grant rdma.GrantID, part uint64, err error) {
	r, scattered := k.message(grant, part), &messages.RingScattered{}
	if err != nil {
		scattered.Error = messages.CutText(err.Error(), errorBytesMost)
	}
	r.Body = &messages.Ring_Scattered{Scattered: scattered}
	rx.emit(Send{k.node, r})
}

func (rx *receiver) refuseInlet(in *inlet) {
	rx.answer(in.link, in.grant.Grant, in.part, fmt.Errorf("engine %s has no memory for such a part", in.grant.To))
}

// claimSlot has an inlet wait for a slot of its ring.
func (rx *receiver) claimSlot(in *inlet) {
	g := in.grant
	in.slot.peer, in.slot.got = g.From, in.content.open
	g.inlets, rx.inlets = append(g.inlets, in), append(rx.inlets, in)
	in.ring.enqueue(&in.slot)
	if len(g.inlets) > grantParts {
		rx.failGrant(g, fmt.Errorf("parts under way: got %d, want at most %d", len(g.inlets), grantParts))
	}
}

// openSlot lets the sender write some bytes of the inlet's memory.
func (rx *receiver) openSlot(in *inlet, at kv.Place, bytes uint64) {
	g := in.grant
	in.id, in.open = rx.newGrantID(), true
	rx.bySlot[in.id] = in
	rx.emit(OpenSlot{Engine: g.To, Writer: g.Node, Room: g.Room, Grant: in.id, Regions: in.ring.memory.Regions, Range: kv.Range{
		Region: at.Region, Offset: at.Offset, Bytes: bytes, Count: [2]uint32{1, 1}, Runs: []kv.Run{{Count: 1}},
	}})
	rx.offer(in)
}

func (rx *receiver) offer(in *inlet) {
	r, slot := in.link.message(in.grant.Grant, in.part), &messages.RingSlot{Grant: in.id[:]}
	in.content.describe(slot)
	if in.mapping.isMapped() {
		slot.Mapped, in.promised = in.mapping.outbox.GetName(), true
	}
	r.Body = &messages.Ring_Slot{Slot: slot}
	rx.emit(Send{in.link.node, r})
}

func (rx *receiver) onSlotArrived(ev SlotArrived) {
	if in := rx.bySlot[ev.Grant]; in != nil {
		in.counted, in.bytes = addArrival(in.counted, ev.Arrival), in.bytes+ev.Bytes
		rx.unload(in)
	}
}

// arrived reports whether the part is visible in its slot. The sender's word alone does not show that.
func (in *inlet) arrived() bool {
	for _, want := range in.filled.GetArrivals() {
		if !slices.ContainsFunc(in.counted, func(a rdma.Arrival) bool { return a.Stripe == want.GetStripe() && a.Count >= want.GetCount() }) {
			return false
		}
	}
	return in.bytes >= in.payload || in.isInOutbox // the sender's engine has ended its gather
}

// unload empties the slot of a part, once it is both described and in its slot.
func (rx *receiver) unload(in *inlet) {
	if in.ended || in.ordered || in.filled == nil || !in.arrived() {
		return
	}
	in.ordered = true
	in.content.unload()
}

// failGrant refuses all parts under a grant. Their sender then fails the room.
func (rx *receiver) failGrant(g *grant, err error) {
	g.failed = err
	for _, in := range slices.Clone(g.inlets) {
		rx.answer(in.link, g.Grant, in.part, err)
		rx.endInlet(in)
	}
}

func (rx *receiver) onRevoke(id rdma.GrantID) {
	if g := rx.grants[id]; g != nil {
		delete(rx.grants, id)
		rx.failGrant(g, errClosed)
	}
}

func (rx *receiver) onDetach(e messages.Engine) {
	for _, in := range slices.Clone(rx.inlets) {
		if in.grant.To == e {
			rx.endInlet(in)
		}
	}
	maps.DeleteFunc(rx.grants, func(_ rdma.GrantID, g *grant) bool { return g.To == e })
}

func (rx *receiver) onFenced(k *link) {
	for _, in := range slices.Clone(rx.inlets) {
		if in.link == k {
			rx.endInlet(in)
		}
	}
}

// endInlet ends a part, and frees its slot if neither the engine nor a peer can touch it. It may be repeated.
func (rx *receiver) endInlet(in *inlet) {
	in.ended = true
	remove(&in.grant.inlets, in)
	rx.closeSlot(in)
	if !in.open && !in.ordered {
		in.ring.release(&in.slot)
		remove(&rx.inlets, in)
	}
}

func (rx *receiver) closeSlot(in *inlet) {
	if in.open && in.fenceAt.IsZero() {
		in.fenceAt = rx.now.Add(rx.limits.Drain)
		rx.wakeBy(in.fenceAt)
		rx.emit(CloseSlot{in.id})
	}
}

func (rx *receiver) onSlotClosed(ev SlotClosed) {
	in := rx.bySlot[ev.Grant]
	if in == nil {
		return
	}
	delete(rx.bySlot, ev.Grant)
	in.open = false
	if in.ended {
		rx.endInlet(in)
	} else if ev.Err != nil {
		rx.failGrant(in.grant, ev.Err)
	}
}

// tick fences the writers that keep a slot open. Their rooms may have ended, and so cannot.
func (rx *receiver) tick() {
	for _, in := range rx.inlets {
		if !in.open || in.fenceAt.IsZero() {
			continue
		}
		if !rx.now.Before(in.fenceAt) {
			in.fenceAt = rx.now.Add(rx.limits.Drain)
			if k := rx.linkOf(in.link.node); k == in.link {
				rx.emit(Fence{Node: k.node, Generation: k.generation, Reason: "a revoke left a slot of a ring open", Cleanup: true})
			}
		}
		rx.wakeBy(in.fenceAt)
	}
}

// explainWait tells a sender why its part has no slot.
func (rx *receiver) explainWait(in *inlet) {
	filling := slices.ContainsFunc(rx.inlets, func(other *inlet) bool {
		return other.ring == in.ring && other.slot.holds && !other.ordered && !other.ended
	})
	advances := rx.now.Sub(in.ring.takenAt) <= rx.limits.ResendMost // since the sender last asked
	rx.tellWait(in, &messages.RingWait{Text: rx.slotWait(in.ring), Filling: filling || advances})
}

// tellWait answers a repeated message, so that the sender can tell a late engine from a silent link.
func (rx *receiver) tellWait(in *inlet, wait *messages.RingWait) {
	r := in.link.message(in.grant.Grant, in.part)
	r.Body = &messages.Ring_Wait{Wait: wait}
	rx.emit(Send{in.link.node, r})
}
