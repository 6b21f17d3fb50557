package kv

import "slices"

// Covered is rows of one rank that lie alike in some pages or slots.
type Covered struct {
	Units   []CoveredUnit
	Tensors []CoveredTensor // each has rows in all of the units
}

// CoveredUnit is a page or a slot.
type CoveredUnit struct {
	Page  uint32
	First uint32 // the number of its first covered row among the rows of the box
}

// CoveredTensor is one layer of a box. Row i of head h in page p has Bytes bytes, and begins at
// Offset + p*UnitStride + i*RowStride + h*HeadStride in the region.
type CoveredTensor struct {
	Component                 string
	Box, Layer                int
	Region                    uint32
	Offset, UnitStride, Bytes uint64
	Rows, RowStride           uint64
	Heads, HeadStride         uint64
}

// Cover returns where rank r keeps those rows of some boxes that a chunk completes. A receiver passes the whole request
// as one last chunk, with its own pages as Source. Pair.Copies or Pair.Targets must have accepted the pages.
//
// Cover uses neither the other side's layout nor the copies of a plan. So checksums over its rows also check the plan.
func (i *Instance) Cover(r Rank, boxes []Box, chunk Chunk) (out []Covered) {
	e, pools := i.engine(r), i.Pools(r)
	known := map[rowsInPool][]alike{} // keys and values usually have the same rows in the same pages
	for n := range boxes {
		b := &boxes[n]
		c, s := i.Model.component(b.Component), e.shard(b.Component)
		var shapes []alike
		if c.Kind == Paged {
			q := uint64(c.rowTokens())
			from, to := chunk.tokens(c.Window)
			of := rowsInPool{c.pool(), s.pageRows(c), b.Start, b.Step, b.Rows, b.Width, from / q, rowsTo(to, q, c.OpenRow && chunk.Last)}
			if shapes = known[of]; shapes == nil {
				shapes, out = of.find(rowStoreOf(pools, c, s), chunk.Source.In(c.pool()), out)
				known[of] = shapes
			}
		} else if slot, _ := chunk.Source.slotIn(c.Group); chunk.Last {
			shapes, out = []alike{{rowShape{0, uint32(b.Rows), 1}, len(out)}}, append(out, Covered{Units: []CoveredUnit{{Page: slot}}})
		}
		if chunk.Layers == (LayerRange{}) {
			for _, g := range shapes {
				out[g.covered].Tensors = slices.Grow(out[g.covered].Tensors, len(b.Layers))
			}
		}
		for _, t := range s.Layers {
			_, sent := slices.BinarySearch(b.Layers, t.Layer)
			if l := chunk.Layers; !sent || l != (LayerRange{}) && (t.Layer < l.Low || t.Layer >= l.High) {
				continue
			}
			for _, g := range shapes {
				out[g.covered].Tensors = append(out[g.covered].Tensors, CoveredTensor{
					Component: b.Component, Box: n, Layer: t.Layer, Region: t.Region,
					Offset: s.RowOffset(t, 0, g.within, b.Heads.Low), UnitStride: s.PageStride, Bytes: b.RowBytes,
					Rows: uint64(g.rows), RowStride: uint64(g.step) * s.RowStride,
					Heads: uint64(b.Heads.High - b.Heads.Low), HeadStride: s.HeadStride,
				})
			}
		}
	}
	return slices.DeleteFunc(out, func(c Covered) bool { return len(c.Tensors) == 0 })
}

// rowShape is evenly spaced rows of a page.
type rowShape struct{ within, rows, step uint32 }

// alike is the pages that have one shape. covered is the index of the Covered that lists them.
type alike struct {
	rowShape
	covered int
}

// rowsInPool is those rows of a box that lie in [lo, hi), and the pool that has them.
type rowsInPool struct {
	pool                     PoolID
	pageRows                 uint32
	start, step, rows, width uint64
	lo, hi                   uint64
}

// row returns the row of the request that has number n in the box.
func (p *rowsInPool) row(n uint64) uint64 {
	place := p.start % p.width
	return p.start - place + (place+n)/p.width*p.step + (place+n)%p.width
}

// find looks the rows up, and appends a Covered without tensors for each shape.
func (p *rowsInPool) find(l rowStore, table PageTable, out []Covered) (shapes []alike, _ []Covered) {
	var now rowShape
	var unit CoveredUnit
	flush := func() {
		if now.rows == 0 {
			return
		}
		at := slices.IndexFunc(shapes, func(s alike) bool { return s.rowShape == now })
		if at < 0 {
			at, shapes, out = len(shapes), append(shapes, alike{now, len(out)}), append(out, Covered{})
			if now.rows == l.pageRows { // most pages are whole
				out[len(out)-1].Units = make([]CoveredUnit, 0, (p.before(p.hi)-p.before(p.lo))/uint64(now.rows))
			}
		}
		out[shapes[at].covered].Units = append(out[shapes[at].covered].Units, unit)
	}
	ranks, _, _ := l.turns()
	adjacent := p.step == p.width && ranks == 1
	pageRows, firstPage, last := uint64(l.pageRows), table.First/l.Stripe(), uint64(0)
	for n, end := p.before(p.lo), p.before(p.hi); n < end; {
		local, take := l.local(p.row(n)), uint64(1)
		page, within := local/pageRows, uint32(local%pageRows)
		if adjacent { // the rest of the page follows
			take = min(end-n, pageRows-uint64(within))
		}
		switch same := now.rows > 0 && page == last; {
		case same && now.rows == 1:
			now.rows, now.step = 2, within-now.within
		case same && within == now.within+now.rows*now.step:
			now.rows++
		default:
			flush()
			now, unit, last = rowShape{within, uint32(take), 1}, CoveredUnit{table.Pages[page-firstPage], uint32(n)}, page
		}
		n += take
	}
	flush()
	return shapes, out
}

// before returns how many rows of the box lie below a row of the request.
func (p *rowsInPool) before(row uint64) uint64 {
	if row <= p.start {
		return 0
	}
	place := p.start % p.width
	from := row - (p.start - place)
	return min(p.rows, from/p.step*p.width+min(from%p.step, p.width)-place)
}
