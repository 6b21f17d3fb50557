package transfer

import (
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// fault is a kind of injected failure. A bound limits how often it occurs.
type fault uint8

const (
	loseMessage  fault = iota
	abortRoom          // a caller gives up
	crash              // an engine dies with its node, and the others are notified
	passTime           // a machine's next deadline passes while other events are pending
	sleepLong          // all of a machine's deadlines pass, as if its process was suspended
	breakSession       // writes in flight get an unknown result and may land until the fence
	loseAnswer         // a write lands, its completion is lost, and the session breaks
	loseArrival        // a write completes as landed, but its bytes and arrival are lost and the session breaks
	cutOff             // an engine wrongly declares another dead
	faultKinds
)

var faultNames = [faultKinds]string{
	"a message is lost", "its caller gives up", "dies", "a deadline passes", "is stopped for long",
	"the session breaks", "the answer of a write is lost", "the arrival of a write is lost", "is taken for dead",
}

// faults holds the remaining budget for each kind of fault.
type faults [faultKinds + 1]uint8 // the extra byte avoids padding in snapshot

// faultMoves appends the faults that can occur next.
func (x *explorer) faultMoves(s *snapshot, out []move) []move {
	for k := range faultKinds {
		if s.left[k] == 0 {
			continue
		}
		may := func(at int) { out = append(out, move{moveFault, uint8(at), uint8(k)}) }
		switch k {
		case loseMessage:
			for i, q := range s.queues {
				if q != 0 && i/3 != i%3 {
					may(i)
				}
			}
		case abortRoom, passTime, sleepLong:
			for member := range x.engines {
				if x.sum(s, member).open {
					may(member)
				}
			}
		case crash:
			for member := range x.engines {
				if !x.sum(s, member).dead {
					may(member)
				}
			}
		case breakSession, loseAnswer, loseArrival:
			for i := range x.pairs {
				w := &x.wires.list[s.wires[i]]
				if w.state == wireUp && (k == breakSession || w.flying[0].write != 0 && w.letsIn()) {
					may(i)
				}
			}
		case cutOff:
			for a := range x.engines {
				for b := range x.engines {
					if a != b && !x.sum(s, a).dead && !x.sum(s, b).dead {
						out = append(out, move{moveCut, uint8(a), uint8(b)})
					}
				}
			}
		}
	}
	return out
}

// injectFault injects a fault.
func (x *explorer) injectFault(s *snapshot, k fault, at int) {
	switch k {
	case loseMessage:
		x.next(s, at)
	case abortRoom:
		x.give(s, at, x.event(Abort{Cause: &messages.Cause{Kind: messages.CauseKind_CAUSE_ABORTED, Text: "the caller gave up", Origin: "test"}}))
	case passTime:
		x.give(s, at, x.event(tickNext{}))
	case sleepLong:
		x.give(s, at, x.event(tickLong{}))
	case crash:
		x.die(s, at)
	case breakSession:
		x.sever(s, at)
	case loseAnswer:
		x.land(s, at, rdma.Unknown, true)
		x.sever(s, at)
	case loseArrival:
		x.land(s, at, rdma.Landed, false)
		x.sever(s, at)
		w := x.wires.list[s.wires[at]]
		w.clearGhosts() // a stripe is ordered, so later writes are lost too
		s.wires[at] = x.wires.id(w)
	}
}

// sever breaks a wire's session. Its writes in flight get an unknown result.
func (x *explorer) sever(s *snapshot, wire int) {
	w := x.wires.list[s.wires[wire]]
	x.lose(s, wire, &w)
	w.breaks()
	s.wires[wire] = x.wires.id(w)
}

// die kills an engine. Its posted writes may land until the receiver has fenced.
func (x *explorer) die(s *snapshot, member int) {
	x.give(s, member, x.event(callDie{}))
	for i := range 3 {
		s.queues[i*3+member] = 0
	}
	for i, p := range x.pairs {
		if p[0] != member && p[1] != member {
			continue
		}
		w := x.wires.list[s.wires[i]]
		x.lose(s, i, &w)
		if p[1] == member {
			w.clearGhosts()
		}
		w.breaks()
		s.wires[i] = x.wires.id(w)
	}
	for other := range x.engines {
		if other != member && !x.sum(s, other).dead {
			x.notify(s, other, notice{kind: noticeLost, write: uint8(member)})
		}
	}
}
