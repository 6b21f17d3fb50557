package transfer

import (
	"fmt"
	"hash/maphash"
	"strings"
)

// search visits every reachable snapshot once, breadth first, so that it finds a shortest
// path to any violation.
type search struct {
	*explorer
	snapshots []snapshot
	from      []uint32 // each snapshot's predecessor
	by        []move
	next      []uint32 // the snapshot that follows without a fault
	cut       bool     // the search stopped at its limit
	index     []uint64 // hash table; an entry holds the top 32 bits of the hash, then the snapshot's index plus 1
	seed      maphash.Seed
}

const noSnapshot = ^uint32(0)

// begin resets the search and reuses its memory.
func (v *search) begin(x *explorer) {
	v.explorer, v.seed = x, maphash.MakeSeed()
	v.snapshots, v.from, v.by, v.next = v.snapshots[:0], v.from[:0], v.by[:0], v.next[:0]
	if v.index == nil {
		v.index = make([]uint64, 1<<16)
	}
	clear(v.index)
}

// visit returns the index of a snapshot, adding the snapshot if it is new.
func (v *search) visit(s *snapshot, from uint32, by move) uint32 {
	hash := maphash.Comparable(v.seed, *s)
	mask := uint64(len(v.index) - 1)
	at := hash & mask
	for ; v.index[at] != 0; at = (at + 1) & mask {
		if e := v.index[at]; e>>32 == hash>>32 && v.snapshots[uint32(e)-1] == *s {
			return uint32(e) - 1
		}
	}
	n := uint32(len(v.snapshots))
	v.snapshots, v.from, v.by, v.next = append(v.snapshots, *s), append(v.from, from), append(v.by, by), append(v.next, noSnapshot)
	v.index[at] = hash>>32<<32 | uint64(n+1)
	if len(v.snapshots)*2 > len(v.index) {
		v.grow()
	}
	return n
}

func (v *search) grow() {
	v.index = make([]uint64, 4*len(v.index))
	mask := uint64(len(v.index) - 1)
	for n := range v.snapshots {
		hash := maphash.Comparable(v.seed, v.snapshots[n])
		at := hash & mask
		for v.index[at] != 0 {
			at = (at + 1) & mask
		}
		v.index[at] = hash>>32<<32 | uint64(n+1)
	}
}

// run visits the reachable snapshots. The argument "most" limits their number. run returns
// the first violation with its trace, or "" if there is none.
func (v *search) run(first snapshot, most int) string {
	v.visit(&first, noSnapshot, move{})
	var moves []move
	for n := uint32(0); int(n) < len(v.snapshots); n++ {
		if v.cut = len(v.snapshots) > most; v.cut {
			break
		}
		s := v.snapshots[n]
		if moves = v.moves(&s, moves[:0]); len(moves) == 0 {
			v.checkEnd(&s)
		}
		if v.broken != "" {
			return v.path(v.broken, n, move{})
		}
		for i, m := range moves {
			after := s
			v.play(&after, m)
			if v.broken != "" {
				return v.path(v.broken, n, m)
			}
			to := v.visit(&after, n, m)
			if i == 0 {
				v.next[n] = to
			}
		}
	}
	return v.endless()
}

// endless looks for a snapshot from which the room never ends, even without further
// faults.
func (v *search) endless() string {
	const (
		unseen = iota
		onPath
		ends
	)
	seen := make([]uint8, len(v.snapshots))
	for n := range v.snapshots {
		at := uint32(n)
		for at != noSnapshot && seen[at] == unseen {
			seen[at] = onPath
			at = v.next[at]
		}
		if at != noSnapshot && seen[at] == onPath {
			return v.path("the room never ends", at, move{})
		}
		for at = uint32(n); at != noSnapshot && seen[at] == onPath; at = v.next[at] {
			seen[at] = ends
		}
	}
	return ""
}

// path formats a violation with the moves that lead to snapshot n, followed by last.
func (v *search) path(broken string, n uint32, last move) string {
	v.broken = ""
	var moves []move
	for at := n; v.from[at] != noSnapshot; at = v.from[at] {
		moves = append(moves, v.by[at])
	}
	s := v.snapshots[0]
	var b strings.Builder
	b.WriteString(broken + "\n")
	for i := range moves {
		v.traceMove(&b, &s, moves[len(moves)-1-i])
	}
	if last != (move{}) {
		v.traceMove(&b, &s, last)
	}
	return b.String()
}

func (v *search) traceMove(b *strings.Builder, s *snapshot, m move) {
	before := *s
	fmt.Fprintf(b, "  %s", v.describeMove(s, m))
	v.play(s, m)
	for member, e := range v.engines {
		if was, is := v.sum(&before, member).state, v.sum(s, member).state; was != is {
			fmt.Fprintf(b, "; %s: %s -> %s", e.name, was, is)
		}
	}
	b.WriteString("\n")
}
