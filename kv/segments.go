package kv

import "math"

// segment is a part of a row sequence. A segment lies within one source page and one target page.
// The fields `source` and `target` give the segment's first row within each side's page. The field
// `rows` is the segment's row count.
type segment struct {
	source, target, rows uint32
}

// group lists, as runs, the pairs of source and target pages that have the same segment.
type group struct {
	segment
	runs []PairRun
}

// walk is a cursor that follows a sequence of rows through the pages of one side.
type walk struct {
	pages []uint32
	size  uint32 // rows per page
	page  uint64 // index of the current page in walk.pages
	row   uint32 // current row within that page
	step  uint32 // distance between successive rows of a piece
	gap   uint32 // rows between two pieces
}

// walk returns a cursor at the first row of r in the rowStore's pages. The table must cover r.
func (l rowStore) walk(r rows, t PageTable) walk {
	at := l.local(r.lo)
	w := walk{
		pages: t.Pages, size: l.pageRows, step: uint32(l.steps(r)),
		page: at/uint64(l.pageRows) - t.First/l.Stripe(), row: uint32(at % uint64(l.pageRows)),
	}
	if r.width > 1 {
		n, _, _ := l.turns()
		w.gap = uint32(r.step/n - r.width)
	}
	return w
}

// steps returns the distance between successive rows of a piece, counted in the rank's own rows.
func (l rowStore) steps(r rows) uint64 {
	if r.width > 1 {
		return 1
	}
	n, _, _ := l.turns()
	return r.step / n
}

// left returns how many rows of the sequence remain in the current page.
func (w *walk) left() uint32 { return (w.size - w.row + w.step - 1) / w.step }

// skip advances by n rows, possibly into another page. If the flag `piece` is set, a new piece
// begins, so the cursor also skips the gap between the pieces.
func (w *walk) skip(n uint32, piece bool) {
	at := uint64(w.row) + uint64(n)*uint64(w.step)
	if piece {
		at += uint64(w.gap)
	}
	w.page, w.row = w.page+at/uint64(w.size), uint32(at%uint64(w.size))
}

// period returns the number of rows after which the sequence is at the same position within a
// page again.
func (w *walk) period() uint64 { return uint64(w.size / gcd(w.size, w.step)) }

// cutter cuts a sequence of rows at the page boundaries of both sides. If neither page size divides
// the other, the cuts repeat with a period common to both sides. There is then one group per cut in
// that period, plus one group for each end of the sequence.
type cutter struct {
	rows                 rows
	source, target       walk
	natSource, natTarget uint32 // pages from one period to the next

	groups []growing
	last   int
}

// growing is a group under construction.
type growing struct {
	segment
	next                   int // index of the group that most recently followed this group
	run                    PairRun
	lastSource, lastTarget uint32
	n                      int       // number of finished runs
	runs                   []PairRun // filled in by the second pass
}

// cut splits r at the page boundaries of both walks, and groups the equal segments. It makes two
// passes over the pages, so that the runs need only one allocation.
func cut(r rows, source, target walk) []group {
	period := source.period() / gcd64(source.period(), target.period()) * target.period()
	c := &cutter{
		rows: r, source: source, target: target,
		natSource: natural(period, &source), natTarget: natural(period, &target),
	}
	c.pass()
	total := 0
	for i := range c.groups {
		total += c.groups[i].n
	}
	all := make([]PairRun, 0, total)
	for i := range c.groups {
		n := c.groups[i].n
		c.groups[i] = growing{segment: c.groups[i].segment, next: c.groups[i].next, runs: all[0:0:n]}
		all = all[n:cap(all):cap(all)][:0]
	}
	c.last = 0
	c.pass()
	groups := make([]group, len(c.groups))
	for i := range c.groups {
		groups[i] = group{c.groups[i].segment, c.groups[i].runs}
	}
	return groups
}

// natural returns the number of pages from one period of rows to the next. The result is only a hint
// for forming runs, so capping the result at 32 bits is harmless.
func natural(period uint64, w *walk) uint32 {
	return uint32(min(period*uint64(w.step)/uint64(w.size), math.MaxUint32))
}

// pass iterates over the rows once and adds each segment to its group.
func (c *cutter) pass() {
	s, t := c.source, c.target
	for p := c.rows.pieces(); p.left > 0; {
		n := min(s.left(), t.left())
		if uint64(n) > p.now {
			n = uint32(p.now)
		}
		g := c.find(segment{s.row, t.row, n})
		if n == s.size && n == t.size && s.step == 1 && t.step == 1 {
			// Whole pages on both sides need no cutting.
			whole := p.now / uint64(n)
			sources, targets := s.pages[s.page:s.page+whole], t.pages[t.page:t.page+whole]
			for k := 0; k < len(sources); {
				c.add(g, sources[k], targets[k])
				k++
				k += g.follow(sources[k:], targets[k:])
			}
			s.page, t.page = s.page+whole-1, t.page+whole-1
			another := p.take(whole * uint64(n))
			s.skip(n, another)
			t.skip(n, another)
			continue
		}
		c.add(g, s.pages[s.page], t.pages[t.page])
		another := p.take(uint64(n))
		s.skip(n, another)
		t.skip(n, another)
	}
	for i := range c.groups {
		c.groups[i].finish()
	}
}

// find returns the group of a segment. Except at the ends of the range, groups recur in the same
// order, so the method tries the previous group's successor before searching all groups.
func (c *cutter) find(s segment) *growing {
	if c.last < len(c.groups) {
		if n := c.groups[c.last].next; n < len(c.groups) && c.groups[n].segment == s {
			c.last = n
			return &c.groups[n]
		}
	}
	at := len(c.groups)
	for i := range c.groups {
		if c.groups[i].segment == s {
			at = i
			break
		}
	}
	if at == len(c.groups) {
		c.groups = append(c.groups, growing{segment: s, next: at})
	}
	c.groups[c.last].next = at
	c.last = at
	return &c.groups[at]
}

// add adds a pair of pages to a group. It extends the group's current run if possible.
func (c *cutter) add(g *growing, source, target uint32) {
	r := &g.run
	up := source > g.lastSource && target > g.lastTarget
	switch {
	case up && r.Count > 1 && source-g.lastSource == r.SourceStep && target-g.lastTarget == r.TargetStep:
		r.Count++
	case r.Count == 0:
		*r = PairRun{Source: source, Target: target, Count: 1, SourceStep: 1, TargetStep: 1}
	case up && r.Count == 1:
		r.SourceStep, r.TargetStep = source-g.lastSource, target-g.lastTarget
		r.Count = 2
	case up && r.Count == 2 && source-g.lastSource == c.natSource && target-g.lastTarget == c.natTarget:
		// The new pair is exactly one period after the run's second pair. Remove the second pair
		// from the run, and start a new run that holds the removed pair and the new pair.
		r.Count, r.SourceStep, r.TargetStep = 1, 1, 1
		g.finish()
		*r = PairRun{Source: g.lastSource, Target: g.lastTarget, Count: 2, SourceStep: c.natSource, TargetStep: c.natTarget}
	default:
		g.finish()
		*r = PairRun{Source: source, Target: target, Count: 1, SourceStep: 1, TargetStep: 1}
	}
	g.lastSource, g.lastTarget = source, target
}

// follow extends the run while the pages are consecutive on both sides, and returns the number of
// pairs added. This method is a fast path for the most frequent case. No page has the number 2^32-1,
// so s+1 and t+1 cannot wrap to 0.
func (g *growing) follow(sources, targets []uint32) int {
	r := &g.run
	if r.Count < 2 || r.SourceStep != 1 || r.TargetStep != 1 {
		return 0
	}
	n := 0
	s, t := g.lastSource, g.lastTarget
	for n < len(sources) && n < len(targets) && sources[n] == s+1 && targets[n] == t+1 {
		s, t = s+1, t+1
		n++
	}
	r.Count += uint32(n)
	g.lastSource, g.lastTarget = s, t
	return n
}

// finish ends the group's current run.
func (g *growing) finish() {
	if g.run.Count == 0 {
		return
	}
	g.n++
	if g.runs != nil {
		g.runs = append(g.runs, g.run)
	}
	g.run = PairRun{}
}

func gcd(a, b uint32) uint32 {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}
