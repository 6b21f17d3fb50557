package transfer

// What must hold of a scene as a whole. What a machine alone must keep, seat checks.

// whole reports whether every byte that a receiver granted is there.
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

// counts reports whether somebody counts on an engine: a sender that nobody granted is no
// participant, and may fail for want of a word that its receiver could not bring to it.
func (x *stage) counts(s *snapshot, who int) bool {
	for i, p := range x.pairs {
		if p[0] == who && x.wires.list[s.wires[i]].grant != grantNone {
			return true
		}
	}
	return !x.engines[who].prefill
}

// checkFinish: one outcome for all, and if it is complete all bytes are there.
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
			x.fail("two outcomes: of %s and %s one heard complete and one failed", x.engines[who].name, x.engines[other].name)
		}
		if mine == endedComplete && !x.engines[other].prefill && !x.sum(s, other).dead && !x.whole(s, other) {
			x.fail("%s heard complete, and not everything is at %s", x.engines[who].name, x.engines[other].name)
		}
	}
}

// checkUnpin: nothing reads the sources.
func (x *stage) checkUnpin(s *snapshot, who int) {
	for i, p := range x.pairs {
		if p[0] == who && x.wires.list[s.wires[i]].flying[0].write != 0 {
			x.fail("%s unpinned its sources with a write in flight", x.engines[who].name)
		}
	}
}

// checkRelease: nothing can land in the pages.
func (x *stage) checkRelease(s *snapshot, who int) {
	for i, p := range x.pairs {
		w := &x.wires.list[s.wires[i]]
		if p[1] == who && w.letsIn() && (w.flying[0].write != 0 || w.ghosts[0].write != 0) {
			x.fail("%s released its pages while a write of %s may land", x.engines[who].name, x.engines[p[0]].name)
		}
	}
}

// checkEnd: a room completes if nothing went wrong but what it makes good.
func (x *stage) checkEnd(s *snapshot) {
	for who, e := range x.engines {
		if ended := x.sum(s, who).ended; x.recoverable && ended != endedComplete && ended != endedExcused {
			x.fail("%s did not complete, and nothing happened that it cannot make good", e.name)
		}
	}
}
