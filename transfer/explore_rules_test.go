package transfer

// This file checks the rules that span engines. engineModel checks those of a single
// machine.

// whole reports whether every byte that a receiver granted has landed.
func (x *stage) whole(s *snapshot, who int) bool {
	for i, p := range x.pairs {
		if p[1] != who {
			continue
		}
		landed := uint64(0)
		for n, piece := range x.pieces[i] {
			if x.wires.list[s.wires[i]].landed&(1<<n) != 0 {
				landed += piece.bytes
			}
		}
		if landed != x.covers[i] {
			return false
		}
	}
	return true
}

// counts reports whether an engine is a participant. A sender without a grant is not, and
// may fail alone if its excuse never arrives.
func (x *stage) counts(s *snapshot, who int) bool {
	for i, p := range x.pairs {
		if p[0] == who && x.wires.list[s.wires[i]].grant != grantNone {
			return true
		}
	}
	return !x.engines[who].prefill
}

// checkFinish checks that participants agree on the outcome, and that a complete room has
// all its bytes.
func (x *stage) checkFinish(s *snapshot, who int) {
	if !x.counts(s, who) {
		return
	}
	mine := x.sum(s, who).ended
	for other := range x.engines {
		theirs := x.sum(s, other).ended
		if !x.counts(s, other) {
			continue
		}
		if mine == endedComplete && theirs == endedFailed || mine == endedFailed && theirs == endedComplete {
			x.fail("two outcomes: of %s and %s one completed and one failed", x.engines[who].name, x.engines[other].name)
		}
		if mine == endedComplete && !x.engines[other].prefill && !x.sum(s, other).dead && !x.whole(s, other) {
			x.fail("%s got complete, and not everything is at %s", x.engines[who].name, x.engines[other].name)
		}
	}
}

// checkUnpin checks that no write can read the sources.
func (x *stage) checkUnpin(s *snapshot, who int) {
	for i, p := range x.pairs {
		if p[0] == who && x.wires.list[s.wires[i]].flying[0].write != 0 {
			x.fail("%s unpinned its sources with a write in flight", x.engines[who].name)
		}
	}
}

// checkRelease checks that no write can land in the pages.
func (x *stage) checkRelease(s *snapshot, who int) {
	for i, p := range x.pairs {
		w := &x.wires.list[s.wires[i]]
		if p[1] == who && w.letsIn() && (w.flying[0].write != 0 || w.ghosts[0].write != 0) {
			x.fail("%s released its pages while a write of %s may land", x.engines[who].name, x.engines[p[0]].name)
		}
	}
}

// checkEnd checks that the room completed if all faults were recoverable.
func (x *stage) checkEnd(s *snapshot) {
	for who, e := range x.engines {
		if ended := x.sum(s, who).ended; x.recoverable && ended != endedComplete && ended != endedExcused {
			x.fail("%s did not complete, and nothing happened that it cannot make good", e.name)
		}
	}
}
