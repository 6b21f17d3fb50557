package ring

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"

	"kvferry/engine/packing"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// probe holds what a part needs in addition if it is a probe.
type probe struct {
	pattern []byte
	target  *messages.Region // of the receiver's cell
	failed  error            // why the sender could not write it
}

func (tx *sender) beginProbe(f *flow) {
	p := tx.newPart(f)
	p.ring, p.probe, f.lane.probe = tx.slotsFor(f.From), &probe{}, p
	id := tx.newGrantID()
	for sum := sha256.Sum256(id[:]); len(p.probe.pattern) < ProbeBytes; sum = sha256.Sum256(sum[:]) {
		p.probe.pattern = append(p.probe.pattern, sum[:]...)
	}
	p.probe.pattern = p.probe.pattern[:min(ProbeBytes, f.slotBytes)]
	tx.ask(p)
}

// stamp puts a probe into the sender's cell, and moves it.
func (tx *sender) stamp(p *part) {
	if p.ring.err != nil {
		tx.tellProbe(p, nil, p.ring.err)
		return
	}
	tx.emit(Stamp{Engine: p.flow.From, Offset: p.ours.offset, Bytes: p.probe.pattern})
	if p.ring.scratch {
		tx.move(p)
		return
	}
	tx.enter(p, gathering, nil)
	tx.orderCell(p.ring, &p.ours, p.flow.Room, true, len(p.probe.pattern), func(err error) {
		switch {
		case p.state == ended:
			p.ring.release(&p.ours)
		case err != nil:
			tx.tellProbe(p, nil, err)
		default:
			tx.move(p)
		}
	})
}

// aim sets where the provider reads and writes a probe.
func (p *part) aim(e *Move) {
	from, _ := p.ring.cell(&p.ours)
	e.Source, e.Target, e.Probe = p.ring.memory.Regions, []*messages.Region{p.probe.target}, true
	e.Copies = []kv.Copy{packing.OneRow(from, kv.Place{Offset: p.theirs}, uint64(len(p.probe.pattern)))}
}

func (tx *sender) onProbeMoved(p *part, ev Moved) {
	f := p.flow
	var invalid *rdma.RangeError
	switch {
	case ev.Outcome == rdma.Unknown:
		silent := errors.Is(ev.Err, rdma.ErrSilent)
		if !silent { // as in onMoved
			tx.emit(Fence{Node: f.Node, Generation: f.lane.link.generation, Reason: "a probe has an unknown outcome"})
		}
		tx.ways.blameUnfinished(f.lane, fmt.Errorf("the link broke under the probe: %v", ev.Err), silent || f.lane.link.interrupted)
		tx.endProbe(p)
	case f.outcome != 0:
		tx.abandon(p)
		tx.sweep(f)
	case ev.Outcome == rdma.Refused, errors.As(ev.Err, &invalid): // only the receiver knows whether its room has ended
		tx.tellProbe(p, nil, cmp.Or(ev.Err, errClosed))
	case ev.Outcome == rdma.NotPosted:
		tx.pauseMove(p)
	default:
		tx.tellProbe(p, ev.Arrivals, nil)
	}
}

// tellProbe says what the receiver's cell must hold, or that nothing will come.
func (tx *sender) tellProbe(p *part, arrivals []rdma.Arrival, failed error) {
	filled := &messages.RingFilled{}
	p.probe.failed = failed
	if failed == nil {
		filled.Probe = p.probe.pattern
	}
	tx.tell(p, filled, arrivals)
}

// onVerdict handles the receiver's answer to a probe.
func (tx *sender) onVerdict(p *part, v *messages.RingProbed) {
	switch l := p.flow.lane; {
	case p.probe.failed != nil:
		tx.ways.blame(direct(l.pair), fmt.Errorf("the probe could not be sent: %v", p.probe.failed), false)
	case v.GetIntact():
		tx.ways.pass(l)
	case v.GetWrong():
		tx.ways.blame(direct(l.pair), errors.New("the probe arrived with wrong bytes"), true)
	default:
		tx.ways.blame(direct(l.pair), errors.New("the probe could not be checked: "+v.GetError()), false)
	}
	tx.endProbe(p)
}

// endProbe ends a probe that has a verdict.
func (tx *sender) endProbe(p *part) {
	p.flow.lane.landedAt = tx.now
	tx.endPart(p, rdma.Landed, nil, nil)
	tx.reroute(p.flow.lane)
}
