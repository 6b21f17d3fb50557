package ring

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// A probe is a part that carries random bytes from the device of one engine to that of another, as a direct write
// would. It belongs to the flow of a write that waits for it, and so needs no rules of its own for slots, grants
// and fences. Each slot has a cell in the engine's probe region, which is taken and freed with it.
//
//	sender:   Stamp the slot, order the slot scattered to its cell, Move the cell
//	receiver: order the cell gathered to its slot, Read the slot, compare
//
// An engine without a ring gets scratch memory, whose slots are their own cells.

// probe holds what a part needs in addition if it is a probe.
type probe struct {
	pattern []byte
	target  *messages.Region // of the receiver's cell
	failed  error            // why the sender could not write it
}

// cell returns where the probe of a slot lies, and its region.
func (s *slots) cell(c *claim) (kv.Place, *messages.Region) {
	if s.scratch {
		return kv.Place{Offset: c.offset}, s.regions[0]
	}
	return kv.Place{Region: s.region - 1, Offset: c.offset / s.bytes * ProbeBytes}, s.regions[s.region-1]
}

// orderCell orders a copy between a slot and its cell.
func (m *Machine) orderCell(s *slots, c *claim, room messages.RoomID, scatter bool, n int, done func(error)) {
	at, _ := s.cell(c)
	k := &packing{size: s.bytes, listed: map[runsID]bool{}}
	k.add(oneRow(at, at, uint64(n)), 1)
	m.give(Order{Engine: s.engine, Room: room, Scatter: scatter, Offset: c.offset, Bytes: uint64(n), Table: k.table(source)}, done)
}

// slotsFor returns the slots for the probes of an engine. Those of new scratch memory come with Scratch.
func (m *Machine) slotsFor(e messages.Engine) *slots {
	s := m.slotsOf(e)
	if s == nil {
		s = &slots{engine: e, scratch: true, held: map[messages.Engine]int{}, servers: map[string]int{}}
		m.rings = append(m.rings, s)
		m.emit(NeedScratch{e})
	}
	return s
}

// onScratch hands out scratch memory. If there is none, its slots are handed out too, and their probes fail.
func (m *Machine) onScratch(ev Scratch) {
	if s := m.slotsOf(ev.Engine); s != nil {
		s.regions, s.err = []*messages.Region{ev.Region}, ev.Err
		s.divide(ScratchBytes, ProbeBytes)
	}
}

func (m *Machine) beginProbe(f *flow) {
	p := m.newPart(f)
	p.ring, p.probe, f.lane.probe = m.slotsFor(f.From), &probe{}, p
	id := m.newGrantID()
	for sum := sha256.Sum256(id[:]); len(p.probe.pattern) < ProbeBytes; sum = sha256.Sum256(sum[:]) {
		p.probe.pattern = append(p.probe.pattern, sum[:]...)
	}
	p.probe.pattern = p.probe.pattern[:min(ProbeBytes, f.slotBytes)]
	m.ask(p)
}

// stamp puts a probe into the sender's cell, and moves it.
func (m *Machine) stamp(p *part) {
	if p.ring.err != nil {
		m.tellProbe(p, nil, p.ring.err)
		return
	}
	m.emit(Stamp{Engine: p.flow.From, Offset: p.ours.offset, Bytes: p.probe.pattern})
	if p.ring.scratch {
		m.move(p)
		return
	}
	m.enter(p, gathering, nil)
	m.orderCell(p.ring, &p.ours, p.flow.Room, true, len(p.probe.pattern), func(err error) {
		switch {
		case p.state == ended:
			p.ring.release(&p.ours)
		case err != nil:
			m.tellProbe(p, nil, err)
		default:
			m.move(p)
		}
	})
}

// aim sets where the provider reads and writes a probe.
func (p *part) aim(e *Move) {
	from, _ := p.ring.cell(&p.ours)
	e.Source, e.Target, e.Probe = p.ring.regions, []*messages.Region{p.probe.target}, true
	e.Copies = []kv.Copy{oneRow(from, kv.Place{Offset: p.theirs}, uint64(len(p.probe.pattern)))}
}

func (m *Machine) onProbeMoved(p *part, ev Moved) {
	f := p.flow
	var invalid *rdma.RangeError
	switch {
	case ev.Outcome == rdma.Unknown:
		m.emit(Fence{Node: f.Node, Generation: f.lane.link.generation, Reason: "a probe has an unknown outcome"})
		m.blame(direct(f.lane.pair), fmt.Sprintf("the link broke under the probe: %v", ev.Err), false)
		m.endProbe(p)
	case f.outcome != 0:
		m.abandon(p)
		m.sweep(f)
	case ev.Outcome == rdma.Refused, errors.As(ev.Err, &invalid): // only the receiver knows whether its room has ended
		m.tellProbe(p, nil, cmp.Or(ev.Err, errClosed))
	case ev.Outcome == rdma.NotPosted:
		m.pauseMove(p)
	default:
		m.tellProbe(p, ev.Arrivals, nil)
	}
}

// tellProbe says what the receiver's cell must hold, or that nothing will come.
func (m *Machine) tellProbe(p *part, arrivals []rdma.Arrival, failed error) {
	filled := &messages.RingFilled{}
	p.probe.failed = failed
	if failed == nil {
		filled.Probe = p.probe.pattern
	}
	m.tell(p, filled, arrivals)
}

// onVerdict handles the receiver's answer to a probe.
func (m *Machine) onVerdict(p *part, v *messages.RingProbed) {
	switch l := p.flow.lane; {
	case p.probe.failed != nil:
		m.blame(direct(l.pair), fmt.Sprintf("the probe could not be sent: %v", p.probe.failed), false)
	case v.GetIntact():
		m.pass(l)
	case v.GetWrong():
		m.blame(direct(l.pair), "the probe arrived with wrong bytes", true)
	default:
		m.blame(direct(l.pair), "the probe could not be checked: "+v.GetError(), false)
	}
	m.endProbe(p)
}

// endProbe ends a probe that has a verdict.
func (m *Machine) endProbe(p *part) {
	p.flow.lane.landedAt = m.now
	m.endPart(p, rdma.Landed, nil, nil)
	m.reroute(p.flow.lane)
}

// onProbeFilled handles the sender's word about a probe.
func (m *Machine) onProbeFilled(in *inlet, filled *messages.RingFilled) {
	if n, most := uint64(len(filled.GetProbe())), min(ProbeBytes, in.ring.bytes); n == 0 || n > most {
		m.judge(in, &messages.RingProbed{Error: fmt.Sprintf("probe: got %d bytes, want 1 to %d", n, most)})
		return
	}
	in.filled, in.payload = filled, uint64(len(filled.GetProbe()))
	m.scatter(in)
}

// fetch gets a probe that has arrived out of the receiver's cell.
func (m *Machine) fetch(in *inlet) {
	read := Read{Engine: in.grant.To, Grant: in.id, Offset: in.slot.offset, Bytes: in.payload}
	if in.ring.scratch {
		m.emit(read)
		return
	}
	m.orderCell(in.ring, &in.slot, in.grant.Room, false, int(in.payload), func(err error) {
		if err == nil && !in.ended {
			m.emit(read)
			return
		}
		in.ordered = false
		if !in.ended {
			m.judge(in, &messages.RingProbed{Error: err.Error()})
		}
		m.endInlet(in)
	})
}

func (m *Machine) onSlotRead(ev SlotRead) {
	in := m.inlets[slices.IndexFunc(m.inlets, func(in *inlet) bool { return in.id == ev.Grant })]
	in.ordered = false
	if !in.ended {
		intact := bytes.Equal(ev.Bytes, in.filled.GetProbe())
		m.judge(in, &messages.RingProbed{Intact: intact, Wrong: !intact})
	}
	m.endInlet(in)
}

// judge ends a probe at its receiver. The grant keeps the verdict, because the answer may be lost.
func (m *Machine) judge(in *inlet, v *messages.RingProbed) {
	g := in.grant
	g.verdict = in.link.message(g.Grant, in.part)
	g.verdict.Body = &messages.Ring_Probed{Probed: v}
	m.emit(Send{g.Node, g.verdict})
	m.endInlet(in)
}
