package ring

import (
	"bytes"
	"fmt"
	"slices"

	"kvferry/messages"
)

// testInlet is the content of an inlet that takes a test write; see cells.go.
type testInlet struct {
	*inlet
	rx *receiver
}

func (rx *receiver) beginTest(in *inlet) {
	in.ring, in.content, in.slot.urgent = rx.slotsFor(in.grant.To), testInlet{in, rx}, true
	if !in.ring.scratch && !in.ring.memory.ReachedBy(in.link.provider) {
		rx.refuseInlet(in)
		return
	}
	rx.claimSlot(in)
}

func (c testInlet) open() {
	if c.ring.err != nil {
		c.rx.judge(c.inlet, &messages.RingProbed{Error: c.ring.err.Error()})
		return
	}
	at, _ := c.ring.cell(&c.slot)
	c.rx.openSlot(c.inlet, at, TestWriteBytes)
}

func (c testInlet) describe(slot *messages.RingSlot) {
	at, region := c.ring.cell(&c.slot)
	slot.Offset, slot.Probe = at.Offset, region
}

func (c testInlet) onFilled(filled *messages.RingFilled) {
	rx, in := c.rx, c.inlet
	if n, most := uint64(len(filled.GetProbe())), min(TestWriteBytes, in.ring.bytes); n == 0 || n > most {
		rx.judge(in, &messages.RingProbed{Error: fmt.Sprintf("probe: got %d bytes, want 1 to %d", n, most)})
		return
	}
	in.filled, in.payload = filled, uint64(len(filled.GetProbe()))
	rx.unload(in)
}

// unload gets a test write that has arrived out of the receiver's cell.
func (c testInlet) unload() {
	rx, in := c.rx, c.inlet
	read := Read{Engine: in.grant.To, Grant: in.id, Offset: in.slot.offset, Bytes: in.payload}
	if in.ring.scratch {
		rx.emit(read)
		return
	}
	rx.orderCell(in.ring, &in.slot, in.grant.Room, false, int(in.payload), func(err error) {
		if err == nil && !in.ended {
			rx.emit(read)
			return
		}
		in.ordered = false
		if !in.ended {
			rx.judge(in, &messages.RingProbed{Error: err.Error()})
		}
		rx.endInlet(in)
	})
}

func (rx *receiver) onSlotRead(ev SlotRead) {
	in := rx.inlets[slices.IndexFunc(rx.inlets, func(in *inlet) bool { return in.id == ev.Grant })]
	in.ordered = false
	if !in.ended {
		intact := bytes.Equal(ev.Bytes, in.filled.GetProbe())
		rx.judge(in, &messages.RingProbed{Intact: intact, Wrong: !intact})
	}
	rx.endInlet(in)
}

// judge ends a test write at its receiver. The grant keeps the verdict, because the answer may be lost.
func (rx *receiver) judge(in *inlet, v *messages.RingProbed) {
	g := in.grant
	g.verdict = in.link.message(g.Grant, in.part)
	g.verdict.Body = &messages.Ring_Probed{Probed: v}
	rx.emit(Send{g.Node, g.verdict})
	rx.endInlet(in)
}
