package ring

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"kvferry/internal/paths"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// Machine holds the rings of one node, and the parts that it sends and receives.
type Machine struct {
	limits     Limits
	newGrantID func() rdma.GrantID
	now, wake  time.Time
	out        []Effect
	lastID     uint64 // of parts and orders

	rings   []*slots
	links   []*link
	orders  map[uint64]*order
	summers []*summer
	lost    []loss // oldest first

	// Sending.
	flows    map[rdma.Tag][]*flow
	parts    map[uint64]*part
	dirty    []*lane    // lanes that may be able to begin a part
	failures []*failure // oldest first
	outboxes []*outbox

	// Receiving.
	grants   map[rdma.GrantID]*grant
	inlets   []*inlet // oldest first
	bySlot   map[rdma.GrantID]*inlet
	mappings []*mapping
}

// link is the newest generation with a node, until it is fenced.
type link struct {
	node       messages.Node
	generation rdma.Generation
	provider   string
	down       bool // it takes no more writes
	lanes      []*lane
	passed     map[pair]bool // their probes have arrived intact
}

// order is an Order that its engine has not answered.
type order struct {
	engine messages.Engine
	outbox uint64 // as in Order
	offset uint64 // of its slot
	done   func(error)
}

// loss is an engine whose rooms are about to end. Until then they must take no twin and map no outbox, which nothing would free.
type loss struct {
	engine messages.Engine
	until  time.Time
}

// New returns a Machine without engines. newGrantID draws the IDs of the grants for slots.
func New(l Limits, newGrantID func() rdma.GrantID) *Machine {
	return &Machine{
		limits:     l.resolve(),
		newGrantID: newGrantID, orders: map[uint64]*order{}, flows: map[rdma.Tag][]*flow{}, parts: map[uint64]*part{},
		grants: map[rdma.GrantID]*grant{}, bySlot: map[rdma.GrantID]*inlet{},
	}
}

// Step handles one event.
func (m *Machine) Step(now time.Time, ev Event) []Effect {
	m.now = now
	switch ev := ev.(type) {
	case Attach:
		m.rings = append(m.rings, newSlots(ev.Engine, ev.Regions))
		if ev.Prefill && paths.Memory(ev.Regions).Outbox() != "" {
			m.makeOutbox(ev.Engine)
		}
	case Lost:
		m.onLost(ev.Engine)
	case Mapped:
		m.onMade(ev)
		m.onMapped(ev)
	case Scratch:
		m.onScratch(ev)
	case SlotRead:
		m.onSlotRead(ev)
	case Detach:
		m.onDetach(ev.Engine)
	case Done:
		m.onDone(ev)
		m.onSumsDone(ev)
	case Sum:
		m.onSum(ev)
	case Damaged:
		m.tellDamaged(ev)
	case Post:
		m.onPost(ev)
	case Unreached:
		m.onUnreached(ev)
	case Quiesce:
		for _, f := range slices.Clone(m.flows[ev.Tag]) {
			m.endFlow(f, rdma.Refused, errQuiesced)
		}
		m.withdrawSums(func(j *sumJob) bool { return j.Tag == ev.Tag })
	case Install:
		m.grants[ev.Grant] = &grant{Install: ev, ring: m.ringOf(ev.To)}
	case Revoke:
		m.onRevoke(ev.Grant)
		m.withdrawSums(func(j *sumJob) bool { return j.Grant == ev.Grant })
	case Connect:
		m.links = append(m.links, &link{node: ev.Node, generation: ev.Generation, provider: ev.Provider, passed: map[pair]bool{}})
		m.tickOutboxes() // for the twins that were recalled in an earlier generation
	case Down:
		m.onDown(ev.Node)
	case Fenced:
		m.onFenced(ev.Node)
	case Received:
		m.onReceived(ev.Node, ev.Message)
	case Moved:
		m.onMoved(ev)
	case SlotArrived:
		m.onSlotArrived(ev)
	case SlotClosed:
		m.onSlotClosed(ev)
	case Tick:
		m.wake = time.Time{}
		m.tickFailures()
		m.tickOutboxes()
		m.tickMappings()
		m.tickLanes()
		m.tickInlets()
		m.tickSums()
	default:
		panic(fmt.Sprintf("ring: unknown event %T", ev))
	}
	m.advance()
	out := m.out
	m.out = nil
	return out
}

// Deadline returns when the next Tick is due, or the zero time.
func (m *Machine) Deadline() time.Time { return m.wake }

// Open counts the parts, orders, sums, grants and taken slots. It is 0 at rest.
func (m *Machine) Open() int {
	n := len(m.flows) + len(m.parts) + len(m.orders) + len(m.grants) + len(m.inlets) + len(m.summers)
	for _, r := range m.rings {
		n += r.count - len(r.free)
	}
	for _, o := range m.outboxes {
		for _, t := range o.twins {
			if m.linkOf(t.node) != nil { // otherwise its recall waits for the next room with that node
				n++
			}
		}
	}
	return n
}

// advance begins parts and hands out slots, until neither is possible. Then it unmaps what is no longer needed.
func (m *Machine) advance() {
	for again := true; again; {
		for len(m.dirty) > 0 {
			l := m.dirty[0]
			m.dirty = m.dirty[1:]
			m.fill(l)
		}
		again = false
		for _, r := range m.rings {
			for c := r.take(); c != nil; c = r.take() {
				c.got()
				again = true
			}
		}
		for _, o := range m.outboxes {
			again = m.handOutTwins(o) || again
		}
	}
	m.unmapOutboxes()
	m.unmapMappings()
}

func (m *Machine) emit(e Effect) { m.out = append(m.out, e) }

func (m *Machine) wakeBy(t time.Time) {
	if !t.IsZero() && (m.wake.IsZero() || t.Before(m.wake)) {
		m.wake = t
	}
}

func (m *Machine) newID() uint64 {
	m.lastID++
	return m.lastID
}

func find[T any](all []*T, is func(*T) bool) *T {
	if i := slices.IndexFunc(all, is); i >= 0 {
		return all[i]
	}
	return nil
}

// slotsOf returns the ring or the scratch memory of an engine, or nil.
func (m *Machine) slotsOf(e messages.Engine) *slots {
	return find(m.rings, func(r *slots) bool { return r.engine == e })
}

func (m *Machine) ringOf(e messages.Engine) *slots {
	return find(m.rings, func(r *slots) bool { return r.engine == e && !r.scratch })
}

func (m *Machine) linkOf(n messages.Node) *link {
	return find(m.links, func(l *link) bool { return l.node == n })
}

// give gives an order, and calls done when the engine has answered it.
func (m *Machine) give(o Order, done func(error)) {
	o.ID = m.newID()
	m.orders[o.ID] = &order{o.Engine, o.Outbox, o.Offset, done}
	m.emit(o)
}

func (m *Machine) onDone(ev Done) {
	var err error
	if ev.Error != "" {
		err = fmt.Errorf("engine %s could not copy its cache: %s", ev.Engine, messages.CutText(ev.Error, errorBytesMost))
	}
	for _, id := range ev.Orders {
		if o := m.orders[id]; o != nil && o.engine == ev.Engine {
			delete(m.orders, id)
			o.done(err)
		}
	}
}

// onDetach ends what an engine had under way. Its ring is not used again, so its orders need no answers.
func (m *Machine) onDetach(e messages.Engine) {
	for _, k := range m.links {
		m.endLanes(k, func(l *lane) bool { return l.from == e }, rdma.Refused, errDetached)
		maps.DeleteFunc(k.passed, func(p pair, _ bool) bool { return p.from == e })
	}
	m.failures = slices.DeleteFunc(m.failures, func(f *failure) bool { return f.from == e })
	for _, in := range slices.Clone(m.inlets) {
		if in.grant.To == e {
			m.endInlet(in)
		}
	}
	for id, g := range m.grants { // their order does not matter
		if g.To == e {
			delete(m.grants, id)
		}
	}
	var open []uint64
	for id, o := range m.orders {
		if o.engine == e {
			open = append(open, id)
		}
	}
	slices.Sort(open)
	remove(&m.rings, m.slotsOf(e)) // first, because these answers must not count for a recall
	m.onDone(Done{Engine: e, Orders: open, Error: errDetached.Error()})
	remove(&m.summers, m.summerOf(e))
	m.outboxes = slices.DeleteFunc(m.outboxes, func(o *outbox) bool { return o.engine == e })
	m.mappings = slices.DeleteFunc(m.mappings, func(x *mapping) bool { return x.to == e })
}

func (m *Machine) onLost(e messages.Engine) {
	m.lost = append(slices.DeleteFunc(m.lost, func(l loss) bool { return !m.now.Before(l.until) }), loss{e, m.now.Add(m.limits.Drain)})
	m.forfeitTwins(e)
	m.retireMappings(func(x *mapping) bool { return x.from == e })
}

func (m *Machine) isLost(e messages.Engine) bool {
	return slices.ContainsFunc(m.lost, func(l loss) bool { return l.engine == e && m.now.Before(l.until) })
}

func (m *Machine) onDown(n messages.Node) {
	if k := m.linkOf(n); k != nil {
		k.down = true
		for _, l := range k.lanes {
			m.blameUnanswered(l)
		}
		m.endLanes(k, func(*lane) bool { return true }, rdma.NotPosted, rdma.ErrNotConnected)
	}
}

// onFenced ends the parts of a generation. Their slots stay open until now, because a write that found its
// slot closed would fail its room instead of being posted again.
func (m *Machine) onFenced(n messages.Node) {
	m.onDown(n)
	k := m.linkOf(n)
	for _, in := range slices.Clone(m.inlets) {
		if in.link == k {
			m.endInlet(in)
		}
	}
	remove(&m.links, k)
}

func (m *Machine) onReceived(from messages.Node, r *messages.Ring) {
	if r.GetDamaged() != nil {
		m.onDamaged(from, r.GetDamaged())
		return
	}
	k := m.linkOf(from)
	if k == nil || generationOf(r.GetGeneration()) != k.generation || len(r.GetGrant()) != len(rdma.GrantID{}) {
		return
	}
	switch r.GetBody().(type) {
	case *messages.Ring_Ask, *messages.Ring_Filled:
		m.onSender(k, r)
	case *messages.Ring_Slot, *messages.Ring_Scattered, *messages.Ring_Probed, *messages.Ring_Wait:
		if p := m.parts[r.GetPart()]; p != nil && p.flow.lane.link == k && p.flow.Grant == rdma.GrantID(r.GetGrant()) {
			m.onReceiver(p, r)
		}
	case *messages.Ring_Unmapped:
		m.onUnmapped(k, r.GetUnmapped())
	case *messages.Ring_Recall:
		m.onRecall(k, r)
	case *messages.Ring_Recalled:
		m.onRecalled(k, r.GetPart())
	}
}

func generationOf(g *messages.Generation) rdma.Generation {
	return rdma.Generation{Number: g.GetNumber(), Low: g.GetLow(), High: g.GetHigh()}
}

// message returns a message about a part, without a body.
func (k *link) message(grant rdma.GrantID, part uint64) *messages.Ring {
	return &messages.Ring{Generation: messages.GenerationWire(k.generation), Grant: grant[:], Part: part}
}

var (
	errQuiesced = errors.New("the room is being quiesced")
	errDetached = errors.New("the engine was detached")
)

// addArrival adds arrivals to the count of their stripe. It lists the stripe even if the count is 0.
func addArrival(to []rdma.Arrival, a rdma.Arrival) []rdma.Arrival {
	if i := slices.IndexFunc(to, func(b rdma.Arrival) bool { return b.Stripe == a.Stripe }); i >= 0 {
		to[i].Count += a.Count
		return to
	}
	return append(to, a)
}
