package kv

// Row is one row of one head in the memory of an engine.
type Row struct {
	Component *Component
	Layer     int
	Head      int
	Row       uint64 // index within the request or, for a Slot component, within the slot
	Region    uint32
	Offset    uint64 // start of the row, which is HeadBytes long
}

// EachRow visits, in each Paged component, the rows whose last token is in [from, to). Rows that the
// rank does not keep are skipped. Rows without a page in the placement are skipped too. EachRow
// visits each row of each tensor individually, and so is meant for filling and comparing memory, not
// for transfers.
func (i *Instance) EachRow(r Rank, at *Placement, from, to uint64, visit func(Row)) {
	i.eachRow(r, at, visit, func(c *Component) (lo, hi uint64) {
		return from / uint64(c.rowTokens()), to / uint64(c.rowTokens())
	})
}

// EachOpenRow visits, like EachRow, the incomplete last rows that are sent for a request of the
// given length: see Component.OpenRow.
func (i *Instance) EachOpenRow(r Rank, at *Placement, length uint64, visit func(Row)) {
	i.eachRow(r, at, visit, func(c *Component) (lo, hi uint64) {
		return length / uint64(c.rowTokens()), c.rowsOf(length)
	})
}

// eachRow visits the rows [lo, hi) of each Paged component, skipping the rows that the rank does not
// hold.
func (i *Instance) eachRow(r Rank, at *Placement, visit func(Row), of func(c *Component) (lo, hi uint64)) {
	e := i.engine(r)
	if e == nil {
		return
	}
	pools := i.Pools(r)
	for n := range e.Shards {
		s := &e.Shards[n]
		c := i.Model.component(s.Component)
		table := at.In(c.pool())
		if c.Kind != Paged || len(table.Pages) == 0 {
			continue
		}
		l := rowStoreOf(pools, c, s)
		q := uint64(c.rowTokens())
		lo, hi := of(c)
		lo, hi = max(lo, table.First/q), min(hi, (table.First+uint64(len(table.Pages))*l.Stripe())/q)
		mine := l.mine(lo, max(lo, hi))
		for _, tensor := range s.Layers {
			for row := mine.lo; row < mine.hi; row++ {
				if mine.place(row) < mine.width {
					local := l.local(row)
					page := table.Pages[local/uint64(l.pageRows)-table.First/l.Stripe()]
					s.each(c, tensor, page, uint32(local%uint64(l.pageRows)), row, visit)
				}
			}
		}
	}
}

// EachState is like EachStateAt for a request that has only the given slot of group 0.
func (i *Instance) EachState(r Rank, slot uint32, length uint64, visit func(Row)) {
	i.EachStateAt(r, &Placement{Slot: slot}, length, visit)
}

// EachStateAt visits the rows in a request's slots at rank r. It skips Slot components in which a
// request of the given length has no state, and those without a slot in the placement.
func (i *Instance) EachStateAt(r Rank, at *Placement, length uint64, visit func(Row)) {
	e := i.engine(r)
	if e == nil {
		return
	}
	for n := range e.Shards {
		s := &e.Shards[n]
		c := i.Model.component(s.Component)
		slot, placed := at.slotIn(c.Group)
		if c.Kind != Slot || !c.needed(length) || !placed {
			continue
		}
		for _, tensor := range s.Layers {
			for row := range c.slotRows() {
				s.each(c, tensor, slot, row, uint64(row), visit)
			}
		}
	}
}

// each visits one row of a page of tensor t, once for each of the shard's heads.
func (s *Shard) each(c *Component, t LayerTensor, page, within uint32, row uint64, visit func(Row)) {
	for h := s.Heads.Low; h < s.Heads.High; h++ {
		visit(Row{c, t.Layer, h, row, t.Region, s.RowOffset(t, page, within, h)})
	}
}

// RequestBytes returns the bytes that the tokens [prefix, length) of a request occupy in all engines
// of one DP rank. Decode engines receive that many bytes if both sides have the same page size.
func (i *Instance) RequestBytes(prefix, length uint64) uint64 {
	n := uint64(0)
	for k := range min(i.perDP(), len(i.Engines)) {
		e := &i.Engines[k]
		pools := i.Pools(e.Rank)
		for k := range e.Shards {
			s := &e.Shards[k]
			c := i.Model.component(s.Component)
			count := uint64(0)
			switch {
			case c.Kind == Slot && c.needed(length):
				count = uint64(c.slotRows())
			case c.Kind == Paged && prefix < length:
				l := rowStoreOf(pools, c, s)
				lo, hi := l.keeps(c, prefix, length)
				count = l.mine(lo, hi).count()
			}
			n += count * c.HeadBytes * uint64(s.Heads.High-s.Heads.Low) * uint64(len(s.Layers))
		}
	}
	return n
}
