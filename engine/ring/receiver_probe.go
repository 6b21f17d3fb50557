package ring

import (
	"bytes"
	"fmt"
	"slices"

	"kvferry/messages"
)

// onProbeFilled handles the sender's word about a probe.
func (rx *receiver) onProbeFilled(in *inlet, filled *messages.RingFilled) {
	if n, most := uint64(len(filled.GetProbe())), min(ProbeBytes, in.ring.bytes); n == 0 || n > most {
		rx.judge(in, &messages.RingProbed{Error: fmt.Sprintf("probe: got %d bytes, want 1 to %d", n, most)})
		return
	}
	in.filled, in.payload = filled, uint64(len(filled.GetProbe()))
	rx.scatter(in)
}

// fetch gets a probe that has arrived out of the receiver's cell.
func (rx *receiver) fetch(in *inlet) {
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

// judge ends a probe at its receiver. The grant keeps the verdict, because the answer may be lost.
func (rx *receiver) judge(in *inlet, v *messages.RingProbed) {
	g := in.grant
	g.verdict = in.link.message(g.Grant, in.part)
	g.verdict.Body = &messages.Ring_Probed{Probed: v}
	rx.emit(Send{g.Node, g.verdict})
	rx.endInlet(in)
}
