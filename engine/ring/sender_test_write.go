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

// testWrite is the cargo that proves the direct path; see cells.go. Messages call it a probe.
type testWrite struct {
	*part
	tx      *sender
	pattern []byte
	target  *messages.Region // of the receiver's cell
	failed  error            // why the sender could not write it
}

func (tx *sender) beginTest(f *flow) {
	t := &testWrite{part: tx.newPart(f), tx: tx}
	t.ring, t.cargo, f.lane.test = tx.slotsFor(f.From), t, t.part
	id := tx.newGrantID()
	for sum := sha256.Sum256(id[:]); len(t.pattern) < TestWriteBytes; sum = sha256.Sum256(sum[:]) {
		t.pattern = append(t.pattern, sum[:]...)
	}
	t.pattern = t.pattern[:min(TestWriteBytes, f.slotBytes)]
	tx.ask(t.part)
}

func (t *testWrite) request() *messages.RingAsk { return &messages.RingAsk{Probe: true} }

func (t *testWrite) onSlot(slot *messages.RingSlot) {
	t.target = slot.GetProbe()
	t.tx.enter(t.part, queued, nil)
	t.ours = claim{peer: t.flow.To, urgent: true, got: t.stamp}
	t.ring.enqueue(&t.ours)
}

// stamp puts the pattern into the sender's cell, and moves it.
func (t *testWrite) stamp() {
	if t.ring.err != nil {
		t.tell(nil, t.ring.err)
		return
	}
	t.tx.emit(Stamp{Engine: t.flow.From, Offset: t.ours.offset, Bytes: t.pattern})
	if t.ring.scratch {
		t.tx.move(t.part)
		return
	}
	t.tx.enter(t.part, gathering, nil)
	t.tx.orderCell(t.ring, &t.ours, t.flow.Room, true, len(t.pattern), func(err error) {
		switch {
		case t.state == ended:
			t.ring.release(&t.ours)
		case err != nil:
			t.tell(nil, err)
		default:
			t.tx.move(t.part)
		}
	})
}

func (t *testWrite) aim(e *Move) {
	from, _ := t.ring.cell(&t.ours)
	e.Source, e.Target, e.TestWrite = t.ring.memory.Regions, []*messages.Region{t.target}, true
	e.Copies = []kv.Copy{packing.OneRow(from, kv.Place{Offset: t.theirs}, uint64(len(t.pattern)))}
}

func (t *testWrite) onMoved(ev Moved) {
	tx, f := t.tx, t.flow
	var invalid *rdma.RangeError
	switch {
	case ev.Outcome == rdma.Unknown:
		silent := errors.Is(ev.Err, rdma.ErrSilent)
		if !silent { // as for pages
			tx.emit(Fence{Node: f.Node, Generation: f.lane.link.generation, Reason: "a probe has an unknown outcome"})
		}
		tx.ways.blameUnfinished(f.lane, fmt.Errorf("the link broke under the probe: %v", ev.Err), silent || f.lane.link.interrupted)
		t.end()
	case f.outcome != 0:
		tx.abandon(t.part)
		tx.sweep(f)
	case ev.Outcome == rdma.Refused, errors.As(ev.Err, &invalid): // only the receiver knows whether its room has ended
		t.tell(nil, cmp.Or(ev.Err, errClosed))
	case ev.Outcome == rdma.NotPosted:
		tx.pauseMove(t.part)
	default:
		t.tell(ev.Arrivals, nil)
	}
}

// tell says what the receiver's cell must hold, or that nothing will come.
func (t *testWrite) tell(arrivals []rdma.Arrival, failed error) {
	filled := &messages.RingFilled{}
	t.failed = failed
	if failed == nil {
		filled.Probe = t.pattern
	}
	t.tx.tell(t.part, filled, arrivals)
}

// onAnswer handles the receiver's verdict.
func (t *testWrite) onAnswer(r *messages.Ring) {
	v := r.GetProbed()
	isDue := t.state == telling || t.state == asking && !v.GetIntact()
	if v == nil || !isDue {
		return
	}
	switch ways, l := t.tx.ways, t.flow.lane; {
	case t.failed != nil:
		ways.blame(direct(l.pair), fmt.Errorf("the probe could not be sent: %v", t.failed), false)
	case v.GetIntact():
		ways.pass(l)
	case v.GetWrong():
		ways.blame(direct(l.pair), errors.New("the probe arrived with wrong bytes"), true)
	default:
		ways.blame(direct(l.pair), errors.New("the probe could not be checked: "+v.GetError()), false)
	}
	t.end()
}

// end ends a test write that has a verdict.
func (t *testWrite) end() {
	t.flow.lane.landedAt = t.tx.now
	t.tx.endPart(t.part, rdma.Landed, nil, nil)
	t.tx.reroute(t.flow.lane)
}
