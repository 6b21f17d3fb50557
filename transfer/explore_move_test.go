package transfer

import (
	"math"
	"time"

	"kvferry/transport/rdma"
)

// move is one possible next step of the search.
type move struct {
	kind moveKind
	a, b uint8 // index of an engine, a queue or a wire; for a fault, b is its kind
}

type moveKind uint8

const (
	moveTake  moveKind = iota + 1 // an engine takes the first event of a queue
	moveLand                      // the first write on a wire lands, or is refused
	moveFence                     // a broken session is fenced and reconnected
	movePass                      // nothing is pending, so time advances to the next deadline
	moveGhost                     // a write that ended as unknown lands
	moveFault
	moveCut // engine a declares engine b dead
)

// moves lists the possible next moves. The first one continues the run without faults.
// The list is empty when the room has ended.
func (x *explorer) moves(s *snapshot, out []move) []move {
	for i, q := range s.queues {
		if q == 0 {
			continue
		}
		out = append(out, move{kind: moveTake, a: uint8(i)})
		// An engine that answers from its record never changes state. The timing of its
		// answer matters only while the fault budget allows a crash or a lost message.
		// Otherwise, try only one order.
		if x.sum(s, i%3).done && s.left[loseMessage]+s.left[crash] == 0 {
			return append(out[:0], out[len(out)-1])
		}
	}
	for i := range x.pairs {
		if w := &x.wires.list[s.wires[i]]; w.flying[0].write != 0 {
			out = append(out, move{kind: moveLand, a: uint8(i)})
		}
	}
	for i := range x.pairs {
		if w := &x.wires.list[s.wires[i]]; w.state == wireBroken {
			out = append(out, move{kind: moveFence, a: uint8(i)})
		}
	}
	if len(out) == 0 {
		for member := range x.engines {
			if x.sum(s, member).open {
				out = append(out, move{kind: movePass})
				break
			}
		}
	}
	if len(out) == 0 {
		return out
	}
	for i := range x.pairs {
		if w := &x.wires.list[s.wires[i]]; w.ghosts[0].write != 0 && w.letsIn() {
			out = append(out, move{kind: moveGhost, a: uint8(i)})
		}
	}
	return x.faultMoves(s, out)
}

// play makes a move.
func (x *explorer) play(s *snapshot, m move) {
	x.playOne(s, m)
	for member := 0; x.prompt && member < 3 && x.broken == ""; member++ {
		if q := s.queues[member*4]; q != 0 && !isCall(x.events[x.queues.list[q][0]]) {
			x.give(s, member, x.next(s, member*4))
			member = -1
		}
	}
}

func isCall(ev any) bool {
	switch ev.(type) {
	case callOpen, callChunk, callReceive:
		return true
	}
	return false
}

func (x *explorer) playOne(s *snapshot, m move) {
	switch at := int(m.a); m.kind {
	case moveTake:
		x.give(s, at%3, x.next(s, at))
	case moveLand:
		x.land(s, at, rdma.Landed, true)
	case moveGhost:
		w := x.wires.list[s.wires[at]]
		x.place(s, at, &w, pull(&w.ghosts))
		s.wires[at] = x.wires.id(w)
		x.notify(s, x.pairs[at][1], notice{kind: noticeArrived, wire: m.a, generation: w.generation})
	case moveFence:
		x.fence(s, at, x.pairs[at][1])
	case movePass:
		x.pass(s)
	case moveCut:
		s.left[cutOff]--
		x.notify(s, at, notice{kind: noticeLost, write: m.b})
	case moveFault:
		s.left[m.b]--
		x.injectFault(s, fault(m.b), at)
	}
}

// pass advances the time for all engines.
func (x *explorer) pass(s *snapshot) {
	next := time.Duration(math.MaxInt64)
	for member := range x.engines {
		if sum := x.sum(s, member); sum.open {
			next = min(next, sum.due)
		}
	}
	by := x.event(tickBy{next})
	for member := range x.engines {
		if x.sum(s, member).open {
			x.give(s, member, by)
		}
	}
}

// land completes the first write on a wire. If the receiver accepts the write, the sender
// gets the result o. If reported is false, the bytes and the arrival are lost.
func (x *explorer) land(s *snapshot, wire int, o rdma.Outcome, reported bool) {
	w := x.wires.list[s.wires[wire]]
	f := pull(&w.flying)
	switch {
	case !w.letsIn():
		o = rdma.Refused
	case reported:
		x.place(s, wire, &w, f)
		x.notify(s, x.pairs[wire][1], notice{kind: noticeArrived, wire: uint8(wire), generation: w.generation})
	}
	w.unsure = w.unsure || o == rdma.Unknown
	s.wires[wire] = x.wires.id(w)
	x.notify(s, x.pairs[wire][0], notice{kind: noticeWritten, wire: uint8(wire), write: f.write, generation: w.generation, outcome: o})
}

// place records that a write's bytes have landed.
func (x *explorer) place(s *snapshot, wire int, w *wire, f flown) {
	to := x.pairs[wire][1]
	if x.sum(s, to).released {
		x.fail("a byte landed in pages that %s has released", x.engines[to].name)
	}
	w.landed |= 1 << f.piece
}
