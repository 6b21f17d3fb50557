package ring

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/internal/paths"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// mapping is a sender's outbox, as one receiving engine has it. It stays until the sender is lost or describes a newer one,
// and then until its parts have ended.
type mapping struct {
	pair
	node     messages.Node // of the sender
	outbox   *messages.Outbox
	id       uint64        // of its Map
	dueAt    time.Time     // when that counts as failed; zero once it is answered
	patience time.Duration // from the Map to dueAt
	mapped   bool
	err      error
	until    time.Time // how long err counts; the sender's pause is longer

	retired bool
}

// isMapped reports whether a new part may use the mapping. x may be nil.
func (x *mapping) isMapped() bool { return x != nil && x.mapped && !x.retired }

// covers returns an error unless a part lies in the outbox. An engine that reads beyond it would end. x may be nil.
func (x *mapping) covers(f *messages.RingFilled, end uint64) error {
	if x == nil || !x.mapped || !bytes.Equal(f.GetOutbox(), x.outbox.GetName()) {
		return errors.New("outbox of a part: got one that is not mapped, want that of its RingSlot")
	}
	if size := x.outbox.GetBytes() - ProbeBytes; f.GetTwin() > size || end > size-f.GetTwin() {
		return fmt.Errorf("twin: got %d bytes at %d, want them within %d", end, f.GetTwin(), size)
	}
	return nil
}

// mappingFor returns the mapping of an outbox that a sender describes, or nil if it describes none. It orders a new one, and
// reminds the sender of one that has failed.
func (m *Machine) mappingFor(k *link, g *grant, ask *messages.RingAsk) *mapping {
	o := ask.GetOutbox()
	if o == nil || g.ring == nil || m.isLost(g.From) {
		return nil
	}
	of := pair{g.From, g.To}
	m.retireMappings(func(x *mapping) bool {
		return x.pair == of && (!bytes.Equal(x.outbox.GetName(), o.GetName()) || x.err != nil && !m.now.Before(x.until))
	})
	if x := find(m.mappings, func(x *mapping) bool { return x.pair == of && !x.retired }); x != nil {
		if x.err != nil {
			m.tellUnmapped(x, x.err)
		}
		return x
	}
	x := &mapping{pair: of, node: k.node, outbox: o}
	if err := m.whyNotMap(g, o); err != nil {
		m.failMapping(x, err)
	} else {
		x.patience = m.limits.mapPatience(ask.GetOnly() && !paths.Memory(g.ring.regions).ReachedBy(k.provider))
		x.id, x.dueAt = m.newID(), m.now.Add(x.patience)
		m.wakeBy(x.dueAt)
		m.emit(Map{Engine: g.To, ID: x.id, Outbox: o})
	}
	m.mappings = append(m.mappings, x)
	return x
}

// whyNotMap returns why an engine gets no order to map an outbox, or nil.
func (m *Machine) whyNotMap(g *grant, o *messages.Outbox) error {
	if path := map[bool]paths.Path{false: paths.Peer, true: paths.Fabric}[o.GetFabric()]; !paths.Memory(g.ring.regions).Allows(path) {
		return fmt.Errorf("%s is not in the setting paths of its node", path)
	}
	// Each order that waits behind one that hangs would keep another outbox alive.
	if x := find(m.mappings, func(x *mapping) bool { return x.to == g.To && !x.dueAt.IsZero() && x.err != nil }); x != nil {
		return x.errOverdue()
	}
	return checkOutbox(o)
}

func (x *mapping) errOverdue() error {
	return fmt.Errorf("its driver has not answered within %v", x.patience)
}

func (m *Machine) retireMappings(which func(*mapping) bool) {
	for _, x := range m.mappings {
		x.retired = x.retired || which(x)
	}
}

func (m *Machine) onMapped(ev Mapped) {
	x := find(m.mappings, func(x *mapping) bool { return x.to == ev.Engine && x.id == ev.ID && !x.dueAt.IsZero() })
	if x == nil {
		return
	}
	x.dueAt = time.Time{}
	if ev.Error != "" {
		m.failMapping(x, errors.New(messages.CutText(ev.Error, errorBytesMost)))
		return
	}
	x.mapped, x.err = true, nil
	for _, in := range m.inlets {
		if in.mapping == x && in.only && in.slot.holds && !in.ended {
			m.offer(in)
		}
	}
}

// failMapping tells the sender, and ends the parts that have waited for the mapping. Their slots may be needed for a probe.
func (m *Machine) failMapping(x *mapping, err error) {
	x.err, x.until = err, m.now.Add(m.limits.Reprobe/2)
	if !x.retired {
		m.tellUnmapped(x, err)
	}
	for _, in := range slices.Clone(m.inlets) {
		if in.mapping == x && in.only && !in.promised {
			m.endInlet(in)
		}
	}
}

func (m *Machine) tellUnmapped(x *mapping, err error) {
	if k := m.linkOf(x.node); k != nil {
		r := k.message(rdma.GrantID{}, 0)
		r.Body = &messages.Ring_Unmapped{Unmapped: &messages.RingUnmapped{
			From: x.from.Ref(), To: x.to.Ref(), Name: x.outbox.GetName(), Error: messages.CutText(err.Error(), errorBytesMost),
		}}
		m.emit(Send{x.node, r})
	}
}

func (m *Machine) tickMappings() {
	for _, x := range m.mappings {
		switch {
		case x.dueAt.IsZero() || x.err != nil:
		case m.now.Before(x.dueAt):
			m.wakeBy(x.dueAt)
		default:
			m.failMapping(x, x.errOverdue())
		}
	}
}

// unmapMappings lets go of the retired mappings from which no part is or will be scattered.
func (m *Machine) unmapMappings() {
	m.mappings = slices.DeleteFunc(m.mappings, func(x *mapping) bool {
		needs := func(in *inlet) bool { return in.mapping == x && (!in.ended || in.ordered) }
		if !x.retired || !x.dueAt.IsZero() || slices.ContainsFunc(m.inlets, needs) {
			return false
		}
		if x.mapped {
			m.emit(Unmap{x.to, x.id})
		}
		return true
	})
}

// onRecall answers a recall when the part has no open order. It gets none later, because messages keep their order.
func (m *Machine) onRecall(k *link, r *messages.Ring) {
	if in := find(m.inlets, func(in *inlet) bool { return in.link.node == k.node && in.part == r.GetPart() && in.ordered }); in != nil {
		in.recalled = true
		return
	}
	m.answerRecall(k.node, r.GetRecall().GetTo().Engine(), rdma.GrantID(r.GetGrant()), r.GetPart())
}

// answerRecall frees a sender's twin, unless the engine is detached: such an engine may still carry out its orders.
func (m *Machine) answerRecall(sender messages.Node, e messages.Engine, grant rdma.GrantID, part uint64) {
	if k := m.linkOf(sender); k != nil && m.ringOf(e) != nil {
		r := k.message(grant, part)
		r.Body = &messages.Ring_Recalled{Recalled: &messages.RingRecalled{}}
		m.emit(Send{sender, r})
	}
}
