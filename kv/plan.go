package kv

import (
	"fmt"
	"math"
	"slices"
)

// Chunk describes the tokens [From, To) that one prefill step finished, in all layers or only some
// layers, and where the writer stores the request. Each chunk of a request starts where the previous
// chunk ended. Likewise, each layer range of a chunk starts where the previous range ended.
type Chunk struct {
	From, To uint64
	Layers   LayerRange // the layers finished for these tokens; the zero value means all layers
	Source   Placement  // where the writer keeps the request
	// Last means that To is the request's length. The request's state is sent with this chunk.
	// The metadata row is sent too, unless More is set.
	Last bool
	// More means that other layers of the same tokens follow.
	More bool
	// WindowsLast means that the pages of windowed components are not known until the last chunk,
	// which then sends all required rows of those components.
	WindowsLast bool
}

// tokens returns the tokens that the chunk moves for components with the given window. Window 0
// means components that keep all tokens.
func (c *Chunk) tokens(window uint64) (from, to uint64) {
	switch {
	case window == 0 || !c.WindowsLast:
		return c.From, c.To
	case c.Last:
		return 0, c.To
	}
	return c.From, c.From
}

// LayerRange is the range [Low, High) of layer numbers. The zero value means all layers.
type LayerRange struct{ Low, High int }

// of returns the tensors whose layers are in the range. The given tensors must be sorted by layer.
func (l LayerRange) of(tensors []tensorPair) []tensorPair {
	if l == (LayerRange{}) {
		return tensors
	}
	by := func(t tensorPair, layer int) int { return t.layer - layer }
	lo, _ := slices.BinarySearchFunc(tensors, l.Low, by)
	hi, _ := slices.BinarySearchFunc(tensors, l.High, by)
	return tensors[lo:max(lo, hi)]
}

// Targets returns the destination ranges that the receiver grants to this writer. The argument `at`
// says where the receiver keeps the request. For each pool, that placement must list exactly the
// pages that Pool.Need requires.
func (p *Pair) Targets(at *Placement) ([]Range, error) {
	if err := p.checkTarget(at); err != nil {
		return nil, err
	}
	for _, t := range at.Tables {
		if page, twice := repeatedPage(t.Pages); twice {
			return nil, fmt.Errorf("decode pages: page %d is listed twice", page)
		}
	}
	groups := make([][]targetGroup, len(p.tracks))
	for i := range p.tracks {
		t := &p.tracks[i]
		groups[i] = targetGroups(t.rows, t.target.walk(t.rows, at.In(t.target.ID())))
	}
	out := make([]Range, 0, p.records(func(track int) int { return len(groups[track]) }))
	for i := range p.moves {
		m := &p.moves[i]
		box := &p.Boxes[m.box]
		var of []targetGroup
		if m.track == slotTrack {
			slot, _ := at.slotIn(m.groups[1]) // checkTarget has found it
			of = []targetGroup{{runs: []Run{{First: slot, Count: 1, Step: 1}}}}
		} else {
			of = groups[m.track]
		}
		for _, g := range of {
			count := max(g.rows, m.rows)
			r := rowsOf(count, m.heads, box.RowBytes, m.target, m.target)
			for _, t := range m.tensors {
				out = append(out, Range{
					Component: box.Component, Layer: t.layer,
					Region: t.target.region, Offset: t.target.offset + uint64(g.target)*m.target.row, UnitStride: m.target.page,
					Bytes: r.bytes, Count: r.count, Stride: r.target, Runs: g.runs,
				})
			}
		}
	}
	if p.sendsMeta() {
		m := p.targetMeta
		out = append(out, Range{
			Region: m.Region, Offset: m.Offset, UnitStride: m.RowBytes, Bytes: p.metaBytes(),
			Count: [2]uint32{1, 1}, Runs: []Run{{First: at.MetaRow, Count: 1, Step: 1}},
		})
	}
	return out, nil
}

// records returns an upper bound on the number of ranges or copies in the plan, given the number
// of groups in each track.
func (p *Pair) records(groups func(track int) int) int {
	n := 1
	for i := range p.moves {
		of := 1
		if t := p.moves[i].track; t != slotTrack {
			of = groups(t)
		}
		n += of * len(p.moves[i].tensors)
	}
	return n
}

// sendsMeta reports whether the pair sends a metadata row. If the instances keep no metadata rows,
// even the elected writer sends no such row.
func (p *Pair) sendsMeta() bool { return p.Meta && p.targetMeta.Rows > 0 }

// metaBytes returns the smaller of the two sides' metadata row sizes.
func (p *Pair) metaBytes() uint64 { return min(p.sourceMeta.RowBytes, p.targetMeta.RowBytes) }

// checkTarget validates the receiver's placement. In a valid instance, a row lies inside its region
// whenever the row's page or slot number is in range.
func (p *Pair) checkTarget(at *Placement) error {
	if err := at.check(Decode, p.targetPools, p.Prefix, p.Length); err != nil {
		return err
	}
	if p.targetSlots < math.MaxUint32 && at.Slot >= p.targetSlots {
		return fmt.Errorf("decode slot is %d, want below %d", at.Slot, p.targetSlots)
	}
	if p.sendsMeta() && at.MetaRow >= p.targetMeta.Rows {
		return fmt.Errorf("decode metadata row is %d, want below %d", at.MetaRow, p.targetMeta.Rows)
	}
	return nil
}

// check returns an error if the placement does not fit the given pools. The placement must have
// exactly the pages that each pool needs for [prefix, length). Every page number must be below the
// pool's page count. The placement must have no pages of any other pool.
func (p *Placement) check(side Side, pools []Pool, prefix, length uint64) error {
	for i, t := range p.Tables {
		if i > 0 && p.Tables[i-1].ID().Compare(t.ID()) >= 0 {
			return fmt.Errorf("%s pages: %v is listed after %v, want them ascending", side, t.ID(), p.Tables[i-1].ID())
		}
		if !slices.ContainsFunc(pools, func(q Pool) bool { return q.ID() == t.ID() }) && len(t.Pages) > 0 {
			return fmt.Errorf("%s pages: got %d pages of %v, and the engine has no such component", side, len(t.Pages), t.ID())
		}
	}
	for _, pool := range pools {
		t := p.In(pool.ID())
		if err := pool.Check(side, t, prefix, length); err != nil {
			return err
		}
		if err := below(side, t.Pages, pool.Pages); err != nil {
			return err
		}
	}
	return nil
}

// below returns an error if a page number is not below `limit`, the page count of the pool's
// smallest tensor.
func below(side Side, pages []uint32, limit uint32) error {
	if len(pages) == 0 {
		return nil
	}
	if top := slices.Max(pages); top >= limit {
		return fmt.Errorf("%s page is %d, want below the %d pages of the pool", side, top, limit)
	}
	return nil
}

// targetGroup lists the target pages that are written at the same row positions.
type targetGroup struct {
	target, rows uint32
	runs         []Run
}

// targetGroups splits rows at the target's page boundaries. A sequence without gaps gives up to
// three groups: a partial first page, the whole pages, and a partial last page.
func targetGroups(r rows, w walk) []targetGroup {
	type pages struct {
		target, rows uint32
		list         []uint32
	}
	var groups []pages
	p := r.pieces()
	if w.gap == 0 {
		p.now = p.left // the pieces are contiguous at the target, so treat them as one piece
	}
	for p.left > 0 {
		n := w.left()
		if uint64(n) > p.now {
			n = uint32(p.now)
		}
		take := uint64(1)
		if n == w.size && w.step == 1 { // whole pages
			take = p.now / uint64(n)
		}
		at := slices.IndexFunc(groups, func(g pages) bool { return g.target == w.row && g.rows == n })
		if at < 0 {
			at = len(groups)
			groups = append(groups, pages{target: w.row, rows: n})
		}
		groups[at].list = append(groups[at].list, w.pages[w.page:w.page+take]...)
		w.page += take - 1
		w.skip(n, p.take(take*uint64(n)))
	}
	out := make([]targetGroup, len(groups))
	for i, g := range groups {
		out[i] = targetGroup{g.target, g.rows, PackPages(g.list)}
	}
	return out
}

// Copies returns the copies for the pair's rows that the chunk completes. If c.Last is set, the
// copies include the request's state. The copies of such a chunk also include the metadata row,
// unless c.More is set. The argument `target` must be the placement that was passed to Targets.
// Every row of every copy lies inside a tensor on each side, and inside the ranges that Targets
// returns.
func (p *Pair) Copies(c Chunk, target *Placement) ([]Copy, error) {
	if c.From > c.To {
		return nil, fmt.Errorf("chunk begins at token %d and ends at %d", c.From, c.To)
	}
	if c.To > p.Length {
		return nil, fmt.Errorf("chunk ends at token %d, want at most %d, the length of the request", c.To, p.Length)
	}
	if c.Last && c.To < p.Length {
		return nil, fmt.Errorf("the last chunk ends at token %d, want %d, the length of the request", c.To, p.Length)
	}
	if c.Layers.Low < 0 || c.Layers.Low > c.Layers.High {
		return nil, fmt.Errorf("chunk begins at layer %d and ends at %d", c.Layers.Low, c.Layers.High)
	}
	if err := p.checkTarget(target); err != nil {
		return nil, err
	}
	groups := make([][]group, len(p.tracks))
	for i := range p.tracks {
		t := &p.tracks[i]
		q := uint64(t.rowTokens)
		from, to := c.tokens(t.window)
		r := t.rows.within(from/q, rowsTo(to, q, t.openRow && c.Last))
		if r.count() == 0 {
			continue
		}
		table := c.Source.In(t.source.ID())
		if err := t.checkSource(table, r); err != nil {
			return nil, err
		}
		groups[i] = cut(r, t.source.walk(r, table), t.target.walk(r, target.In(t.target.ID())))
	}
	out := make([]Copy, 0, p.records(func(track int) int { return len(groups[track]) }))
	for i := range p.moves {
		m := &p.moves[i]
		switch {
		case m.track != slotTrack:
			out = p.copies(out, m, groups[m.track], c.Layers)
		case c.Last:
			from, err := p.sourceSlot(&c.Source, m.groups[0])
			if err != nil {
				return nil, err
			}
			to, _ := target.slotIn(m.groups[1]) // checkTarget has found it
			out = p.copies(out, m, []group{{runs: []PairRun{{Source: from, Target: to, Count: 1, SourceStep: 1, TargetStep: 1}}}}, c.Layers)
		}
	}
	if c.Last && !c.More && p.sendsMeta() {
		s, t := p.sourceMeta, p.targetMeta
		if c.Source.MetaRow >= s.Rows {
			return nil, fmt.Errorf("prefill metadata row is %d, want below %d", c.Source.MetaRow, s.Rows)
		}
		out = append(out, Copy{
			Source: Place{Region: s.Region, Offset: s.Offset, UnitStride: s.RowBytes},
			Target: Place{Region: t.Region, Offset: t.Offset, UnitStride: t.RowBytes},
			Bytes:  p.metaBytes(), Count: [2]uint32{1, 1},
			Runs: []PairRun{{Source: c.Source.MetaRow, Target: target.MetaRow, Count: 1, SourceStep: 1, TargetStep: 1}},
		})
	}
	return out, nil
}

// sourceSlot returns the writer's slot in a group, or an error if it is missing or out of range.
func (p *Pair) sourceSlot(at *Placement, group uint32) (uint32, error) {
	slot, ok := at.slotIn(group)
	slots := p.sourceSlots
	if group > 0 {
		slots = poolOf(p.sourcePools, PoolID{Group: group}).Pages
	}
	switch {
	case !ok:
		return 0, fmt.Errorf("prefill pages of group %d: got %d, want 1, the request's slot", group, len(at.In(PoolID{Group: group}).Pages))
	case slot >= slots:
		return 0, fmt.Errorf("prefill slot is %d, want below %d", slot, slots)
	}
	return slot, nil
}

// checkSource returns an error unless the writer's page table has valid pages for all rows of r.
func (t *track) checkSource(table PageTable, r rows) error {
	stripe, q := t.source.Stripe(), uint64(t.rowTokens)
	if table.First%stripe != 0 {
		return fmt.Errorf("prefill pages: first token is %d, want a multiple of the %d tokens of a page", table.First, stripe)
	}
	first, last := r.lo*q/stripe, (r.hi-1)*q/stripe
	if table.First > first*stripe {
		return fmt.Errorf("prefill pages: first token is %d, want at most %d", table.First, first*stripe)
	}
	from := table.First / stripe
	if have := uint64(len(table.Pages)); from+have <= last {
		return fmt.Errorf("prefill pages: got %d pages from token %d, want %d for tokens up to %d", have, table.First, last-from+1, (last+1)*stripe)
	}
	return below(Prefill, table.Pages[first-from:last-from+1], t.source.Pages)
}

// copies appends one copy per group for each of the move's tensor pairs in the given layers.
func (p *Pair) copies(out []Copy, m *move, groups []group, layers LayerRange) []Copy {
	box := &p.Boxes[m.box]
	tensors := layers.of(m.tensors)
	for n := range groups {
		g := &groups[n]
		r := rowsOf(max(g.rows, m.rows), m.heads, box.RowBytes, m.source, m.target)
		for _, t := range tensors {
			out = append(out, Copy{
				Component: box.Component, Layer: t.layer,
				Source: Place{t.source.region, t.source.offset + uint64(g.source)*m.source.row, m.source.page, r.source},
				Target: Place{t.target.region, t.target.offset + uint64(g.target)*m.target.row, m.target.page, r.target},
				Bytes:  r.bytes, Count: r.count, Runs: g.runs,
			})
		}
	}
	return out
}
