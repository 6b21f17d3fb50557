package packing

import (
	"bytes"
	"fmt"
	"slices"

	"kvferry/kv"
	"kvferry/transport/rdma"
)

// Permit checks tables against a room's grant.
//
// A table names every page of every layer, and checking each of them would take longer than moving it. But
// the layers share their pages. So the ranges are grouped by their units. A piece is allowed if its rows in
// unit 0 lie in the rows that a group has in unit 0, and its units are among the group's. The second check is
// made once for each list of units. The parts of a room mostly have the same list, so the last one is kept.
//
// Both sides plan the tensors in the same order, so a piece usually lies plainly in its group's next range. A group's
// rows are compiled only for a piece that does not.
type Permit struct {
	groups []*group
	turn   int          // the group to try first
	whole  *rdma.Permit // for pieces that no single group covers; compiled when the first one comes
	last   *list
}

// group holds the ranges that have the same runs and unit stride.
type group struct {
	runs   []rdma.Run
	stride uint64
	ranges []*kv.Range
	turn   int          // the range to try first
	shape  *rdma.Permit // of the ranges in unit 0; compiled when it is needed
	units  *rdma.Permit // has one byte for each unit
}

var unitZero = []rdma.Run{{Count: 1}}

// oneByteEach returns a range that stands for a set of units.
func oneByteEach(runs []rdma.Run) rdma.Range {
	return rdma.Range{UnitStride: 1, Bytes: 1, Count: [2]uint32{1, 1}, Runs: runs}
}

// compile needs no lengths of regions, because this node has planned the ranges itself.
func compile(ranges ...rdma.Range) (*rdma.Permit, error) {
	return rdma.Compile(&rdma.Grant{Ranges: ranges}, func(rdma.RegionID) (uint64, bool) { return rdma.Unbounded, true })
}

// NewPermit returns the Permit for the ranges of a grant.
func NewPermit(ranges []kv.Range) (_ *Permit, err error) {
	type key struct {
		first  *kv.Run
		n      int
		stride uint64
	}
	p, groups := &Permit{}, map[key]*group{}
	var g *group
	var previous key // of g
	for i := range ranges {
		r := &ranges[i]
		if len(r.Runs) == 0 {
			continue
		}
		shape := inUnits(r, unitZero)
		if err := shape.Check("range", rdma.Unbounded); err != nil {
			return nil, err
		}
		k := key{&r.Runs[0], len(r.Runs), r.UnitStride}
		if k != previous {
			g, previous = groups[k], k
		}
		if g == nil {
			g = &group{stride: r.UnitStride, runs: make([]rdma.Run, len(r.Runs))}
			for i, run := range r.Runs {
				g.runs[i] = rdma.Run(run)
			}
			groups[k], p.groups = g, append(p.groups, g)
		}
		g.ranges = append(g.ranges, r)
	}
	for _, g := range p.groups {
		if g.units, err = compile(oneByteEach(g.runs)); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// inUnits returns the rows of a range in other units.
func inUnits(r *kv.Range, units []rdma.Run) rdma.Range {
	return rdma.Range{Region: rdma.RegionID(r.Region), Offset: r.Offset, UnitStride: r.UnitStride, Bytes: r.Bytes, Count: r.Count, Stride: r.Stride, Runs: units}
}

// appendRanges appends the group's ranges, in the given units.
func (g *group) appendRanges(to []rdma.Range, units []rdma.Run) []rdma.Range {
	to = slices.Grow(to, len(g.ranges))
	for _, r := range g.ranges {
		to = append(to, inUnits(r, units))
	}
	return to
}

// ranges returns the ranges of the grant.
func (p *Permit) ranges() (all []rdma.Range) {
	for _, g := range p.groups {
		all = g.appendRanges(all, g.runs)
	}
	return all
}

// hasShape reports whether the group has the rows of a shape in unit 0. The shape must have passed CheckRows.
func (g *group) hasShape(shape *rdma.Range) bool {
	if g.shape == nil {
		for range g.ranges {
			if plainlyIn(shape, g.ranges[g.turn]) {
				return true
			}
			g.turn++
			if g.turn == len(g.ranges) {
				g.turn = 0
			}
		}
		g.shape, _ = compile(g.appendRanges(nil, unitZero)...) // NewPermit has checked them
	}
	return g.shape.CoversRange("", shape) == nil
}

// plainlyIn reports whether a shape has exactly the rows of a range, or lies within its first row.
func plainlyIn(shape *rdma.Range, r *kv.Range) bool {
	if shape.Region != rdma.RegionID(r.Region) || shape.Offset < r.Offset {
		return false
	}
	end := shape.Offset + uint64(shape.Count[0]-1)*shape.Stride[0] + uint64(shape.Count[1]-1)*shape.Stride[1] + shape.Bytes
	return end <= r.Offset+r.Bytes || shape.Offset == r.Offset && shape.Bytes == r.Bytes && shape.Count == r.Count && shape.Stride == r.Stride
}

// list is the units of one or more pieces.
type list struct {
	units    []byte         // a copy of those in the table
	runs     []rdma.PairRun // only their targets are set
	top      uint32
	verdicts []verdict // by group
	inner    *list     // without the first and the last run; made when it is needed
}

// verdict says whether a group has all units of a list.
type verdict struct{ known, has bool }

// list returns the units of a piece.
func (p *Permit) list(t Table, piece *Piece) *list {
	units := t.Units[piece.FirstUnit*unitBytes:][:piece.Units*unitBytes]
	if p.last != nil && bytes.Equal(p.last.units, units) {
		return p.last
	}
	l := &list{units: bytes.Clone(units), runs: make([]rdma.PairRun, 0, piece.Units), verdicts: make([]verdict, len(p.groups))}
	p.last = l
	for i := range piece.Units {
		u, last := t.Unit(piece.FirstUnit+i), len(l.runs)-1
		l.top = max(l.top, u)
		if last >= 0 && u > 0 && u == l.runs[last].Target+l.runs[last].Count {
			l.runs[last].Count++
		} else {
			l.runs = append(l.runs, rdma.PairRun{Target: u, Count: 1, TargetStep: 1})
		}
	}
	return l
}

// into returns a copy whose target has the rows of a range, in other units.
func into(r rdma.Range, units []rdma.PairRun) rdma.Copy {
	return rdma.Copy{Target: rdma.Place{Region: r.Region, Offset: r.Offset, UnitStride: r.UnitStride, Stride: r.Stride}, Bytes: r.Bytes, Count: r.Count, Runs: units}
}

// has reports whether group i has all units of a list.
func (p *Permit) has(i int, l *list) bool {
	if !l.verdicts[i].known {
		err := p.groups[i].units.CoversAll("", []rdma.Copy{into(oneByteEach(nil), l.runs)})
		l.verdicts[i] = verdict{known: true, has: err == nil}
	}
	return l.verdicts[i].has
}

// Covers returns an error unless every row of a table lies in the grant. The table must have passed Measure.
func (p *Permit) Covers(t Table) error {
	lists := map[[2]uint64]*list{}
	var l *list
	var previous [2]uint64 // the key of l
	for i := range t.Len() {
		piece := t.Piece(i)
		key := [2]uint64{piece.FirstUnit, piece.Units}
		if key != previous {
			l, previous = lists[key], key
		}
		if l == nil {
			l = p.list(t, &piece)
			lists[key] = l
		}
		if err := p.coversPiece(&piece, l); err != nil {
			return fmt.Errorf("piece %d: %w", i, err)
		}
	}
	return nil
}

func (p *Permit) coversPiece(piece *Piece, l *list) (err error) {
	r := rdma.Range{
		Region: rdma.RegionID(piece.Region), Offset: piece.Offset, UnitStride: piece.UnitStride, Bytes: piece.Bytes,
		Count: [2]uint32{uint32(piece.Count[0]), uint32(piece.Count[1])}, Stride: piece.Stride, Runs: []rdma.Run{{First: l.top, Count: 1}},
	}
	if err := r.CheckRows("target", rdma.Unbounded); err != nil { // so that no address overflows
		return err
	}
	r.Runs = unitZero
	rest := p.unproven(&r, l)
	if len(rest) == 0 {
		return nil
	}
	if p.whole == nil {
		if p.whole, err = compile(p.ranges()...); err != nil {
			return err
		}
	}
	return p.whole.Covers("target", new(into(r, rest)))
}

// unproven returns the runs of a list in which no single group is known to have a shape. A prompt's first and last pages
// may be partial, and then have groups of their own.
func (p *Permit) unproven(shape *rdma.Range, l *list) []rdma.PairRun {
	if p.inOneGroup(shape, l) {
		return nil
	}
	last := len(l.runs) - 1
	if last < 2 {
		return l.runs
	}
	if l.inner == nil {
		l.inner = &list{runs: l.runs[1:last], verdicts: make([]verdict, len(p.groups))}
	}
	if p.inOneGroup(shape, l.inner) {
		return []rdma.PairRun{l.runs[0], l.runs[last]}
	}
	return l.runs
}

// inOneGroup begins with the group of the previous piece, because a group that refuses a shape formats an error.
func (p *Permit) inOneGroup(shape *rdma.Range, l *list) bool {
	for range p.groups {
		if g := p.groups[p.turn]; g.stride == shape.UnitStride && p.has(p.turn, l) && g.hasShape(shape) {
			return true
		}
		p.turn = (p.turn + 1) % len(p.groups)
	}
	return false
}
