package kv

// rows is an ascending sequence of rows of a component: the rows r of [lo, hi) with (r - phase) mod
// step < width. Unless the sequence is empty, lo is the sequence's first row and hi is one past the
// last row.
type rows struct{ lo, hi, phase, step, width uint64 }

// sequence returns the rows r of [lo, hi) with (r - phase) mod step < width. The caller must ensure
// that phase + width <= step.
func sequence(lo, hi, phase, step, width uint64) rows {
	r := rows{lo, hi, phase, step, width}
	if r.before(hi) <= r.before(lo) {
		return rows{lo: lo, hi: lo, phase: phase, step: step, width: width}
	}
	if at := r.place(lo); at >= width {
		r.lo += step - at
	}
	if at := r.place(hi - 1); at >= width {
		r.hi -= at - width + 1
	}
	return r
}

// place returns a row's offset within its step: (row - phase) mod step.
func (r rows) place(row uint64) uint64 { return (row%r.step + r.step - r.phase) % r.step }

// before returns how many rows of the sequence are below the given row, ignoring the bounds lo and
// hi.
func (r rows) before(row uint64) uint64 {
	at := row % r.step
	return row/r.step*r.width + min(max(at, r.phase)-r.phase, r.width)
}

func (r rows) count() uint64 { return r.before(r.hi) - r.before(r.lo) }

// within returns the rows of the sequence that are in [lo, hi).
func (r rows) within(lo, hi uint64) rows {
	lo, hi = max(lo, r.lo), min(hi, r.hi)
	return sequence(lo, max(lo, hi), r.phase, r.step, r.width)
}

// pieces iterates over a sequence, one piece at a time, ignoring page boundaries. The rows within a
// piece are evenly spaced. A sequence of width 1 is a single piece. Otherwise each group of `width`
// consecutive rows is a piece. The first and the last piece may be shorter.
type pieces struct{ left, now, next uint64 }

func (r rows) pieces() pieces {
	count := r.count()
	if r.width == 1 {
		return pieces{count, count, 0}
	}
	return pieces{count, min(count, r.width-r.place(r.lo)), r.width}
}

// take advances by n rows within the current piece, and reports whether a new piece begins.
func (p *pieces) take(n uint64) bool {
	p.left, p.now = p.left-n, p.now-n
	if p.now > 0 || p.left == 0 {
		return false
	}
	p.now = min(p.left, p.next)
	return true
}

// rowStore describes how one side stores the rows of a component.
type rowStore struct {
	Pool
	pageRows uint32 // rows per page
}

// rowStoreOf returns the rowStore of component c in one engine, given that engine's pools and its shard s.
func rowStoreOf(pools []Pool, c *Component, s *Shard) rowStore {
	return rowStore{poolOf(pools, c.pool()), s.pageRows(c)}
}

// turns returns the number of ranks that take turns, this rank's index among those ranks, and the
// rows per turn.
func (l rowStore) turns() (n, i, turn uint64) {
	if turn := l.split.Turn(); turn > 0 && l.n > 1 {
		return uint64(l.n), uint64(l.cp), uint64(turn)
	}
	return 1, 0, 1
}

// keeps returns the range [lo, hi) that contains this rank's rows of a request. If ranks take turns,
// the range includes other ranks' rows too; rowStore.mine filters those rows out.
func (l rowStore) keeps(c *Component, prefix, length uint64) (lo, hi uint64) {
	q, from := uint64(c.rowTokens()), l.From(prefix, length)
	if from >= length { // not even an open row
		return 0, 0
	}
	lo, hi = from/q, c.rowsOf(length)
	if l.split == PageRanges {
		first, n := l.Need(prefix, length)
		lo, hi = max(lo, first/q), min(hi, (first+uint64(n)*l.Stripe())/q)
	}
	return lo, max(lo, hi)
}

// mine returns the rows of [lo, hi) that fall in this rank's turns.
func (l rowStore) mine(lo, hi uint64) rows {
	n, i, turn := l.turns()
	return sequence(lo, hi, i*turn, n*turn, turn)
}

// local converts a row of the request to an index among the rank's own rows. This rank must keep the
// given row.
func (l rowStore) local(row uint64) uint64 {
	n, _, turn := l.turns()
	return row/(n*turn)*turn + row%turn
}

// common returns the rows that a writer keeps and a receiver needs for the tokens [prefix, length).
// There are several sequences only if the two sides take turns of different lengths.
func common(c *Component, source, target rowStore, prefix, length uint64) []rows {
	if prefix >= length {
		return nil
	}
	slo, shi := source.keeps(c, 0, length)
	tlo, thi := target.keeps(c, prefix, length)
	lo, hi := max(slo, tlo), min(shi, thi)
	sn, si, sturn := source.turns()
	tn, ti, tturn := target.turns()
	// From here on, count in units: blocks of rows that are consecutive on both sides. The variable
	// `width` is the number of rows per unit. Turns are powers of two, so the shorter turn is one
	// unit and divides the longer turn. If one side takes no turns, the other side's turn is the
	// unit.
	width := min(sturn, tturn)
	if sn == 1 {
		width = tturn
	} else if tn == 1 {
		width = sturn
	}
	sturn, tturn = max(1, sturn/width), max(1, tturn/width)
	period := sn * sturn / gcd64(sn*sturn, tn*tturn) * tn * tturn
	var out []rows
	for k := range sturn {
		for at := si*sturn + k; at < period; at += sn * sturn {
			if at/tturn%tn != ti {
				continue
			}
			if r := sequence(lo, max(lo, hi), at*width, period*width, width); r.count() > 0 {
				out = append(out, r)
			}
			if tturn == 1 {
				break // the next match for this k is a whole period later
			}
		}
	}
	return out
}

func gcd64(a, b uint64) uint64 {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}
