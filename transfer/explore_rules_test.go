package transfer

// This file checks the rules that span engines. engineModel checks those of a single
// machine.

// whole reports whether every byte that a receiver granted has landed.
func (x *explorer) whole(s *snapshot, member int) bool {
	for i, p := range x.pairs {
		if p[1] != member {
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
func (x *explorer) counts(s *snapshot, member int) bool {
	for i, p := range x.pairs {
		if p[0] == member && x.wires.list[s.wires[i]].grant != grantNone {
			return true
		}
	}
	return !x.engines[member].prefill
}

// checkFinish checks that participants agree on the outcome, and that a complete room has
// all its bytes.
func (x *explorer) checkFinish(s *snapshot, member int) {
	if !x.counts(s, member) {
		return
	}
	mine := x.sum(s, member).ended
	for other := range x.engines {
		theirs := x.sum(s, other).ended
		if !x.counts(s, other) {
			continue
		}
		if mine == endedComplete && theirs == endedFailed || mine == endedFailed && theirs == endedComplete {
			x.fail("two outcomes: of %s and %s one completed and one failed", x.engines[member].name, x.engines[other].name)
		}
		if mine == endedComplete && !x.engines[other].prefill && !x.sum(s, other).dead && !x.whole(s, other) {
			x.fail("%s got complete, but bytes are missing at %s", x.engines[member].name, x.engines[other].name)
		}
	}
}

// checkUnpin checks that no write can read the sources.
func (x *explorer) checkUnpin(s *snapshot, member int) {
	for i, p := range x.pairs {
		if p[0] == member && x.wires.list[s.wires[i]].flying[0].write != 0 {
			x.fail("%s unpinned its sources with a write in flight", x.engines[member].name)
		}
	}
}

// checkRelease checks that no write can land in the pages.
func (x *explorer) checkRelease(s *snapshot, member int) {
	for i, p := range x.pairs {
		w := &x.wires.list[s.wires[i]]
		if p[1] == member && w.letsIn() && (w.flying[0].write != 0 || w.ghosts[0].write != 0) {
			x.fail("%s released its pages while a write of %s may land", x.engines[member].name, x.engines[p[0]].name)
		}
	}
}

// checkEnd checks that the room completed if all faults were recoverable.
func (x *explorer) checkEnd(s *snapshot) {
	for member, e := range x.engines {
		if ended := x.sum(s, member).ended; x.recoverable && ended != endedComplete && ended != endedExcused {
			x.fail("%s did not complete, although all faults were recoverable", e.name)
		}
	}
}
