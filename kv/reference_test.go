package kv

import (
	"fmt"
	"slices"

	"pgregory.net/rapid"
)

// This file holds the reference loop: a slow, simple loop over (component, layer, head, row). Tests move
// real bytes with a plan, and compare the result with this loop.

// cell returns the expected value of byte n of a row, a hash of its logical position.
func cell(component string, layer, head int, token uint64, n int) byte {
	h := uint64(14695981039346656037)
	mix := func(v uint64) { h = (h ^ v) * 1099511628211 }
	for _, c := range component {
		mix(uint64(c))
	}
	mix(uint64(layer) + 1)
	mix(uint64(head) + 1)
	mix(token + 1)
	mix(uint64(n) + 1)
	// Similar inputs differ only in a few bits so far. Mix those into the top byte.
	h = (h ^ h>>32) * 0x9e3779b97f4a7c15
	return byte(h >> 56)
}

// memory holds the regions of one engine.
type memory [][]byte

func newMemory(e *Engine, fill byte) memory {
	m := make(memory, len(e.RegionBytes))
	for n, size := range e.RegionBytes {
		m[n] = slices.Repeat([]byte{fill}, int(size))
	}
	return m
}

// owner returns the CP rank that keeps a row, or -1 if all ranks do. tokens is the request's length.
func (i *Instance) owner(row uint64, rowTokens, page uint32, tokens uint64) int {
	switch {
	case i.Split.Turn() > 0:
		return int(row / uint64(i.Split.Turn()) % uint64(i.CP))
	case i.Split == PageRanges:
		// Each rank takes its share of consecutive pages.
		all := int((tokens + uint64(page) - 1) / uint64(page))
		at := int(row * uint64(rowTokens) / uint64(page))
		for c := range i.CP {
			mine := all / i.CP
			if c < all%i.CP {
				mine++
			}
			if at < mine {
				return c
			}
			at -= mine
		}
		panic("a row behind the last page")
	}
	return -1
}

// seenBy returns the instance with the split that applies to a component.
func (i *Instance) seenBy(c *Component) *Instance {
	seen := *i
	if c.Unsplit {
		seen.Split = Copies
	}
	return &seen
}

// floor returns the start of the page of a token.
func (i *Instance) floor(token uint64, page uint32) uint64 {
	stripe := uint64(page)
	if i.Split.Turn() > 0 {
		stripe *= uint64(i.CP)
	}
	return token / stripe * stripe
}

// rows is the reference loop. It visits every row that an engine keeps for the tokens [from, to).
func (i *Instance) rows(e *Engine, at *Placement, from, to uint64, visit func(c *Component, layer, head int, row uint64, region uint32, at uint64)) {
	for n := range e.Shards {
		s := &e.Shards[n]
		c := i.Model.component(s.Component)
		each := func(page uint32, within, row uint64) {
			for _, t := range s.Layers {
				for h := s.Heads.Low; h < s.Heads.High; h++ {
					visit(c, t.Layer, h, row, t.Region,
						t.Offset+uint64(page)*s.PageStride+within*s.RowStride+uint64(h-s.Heads.Low)*s.HeadStride)
				}
			}
		}
		if c.Kind == Slot {
			if q := max(1, c.RowTokens); q == 1 || to%uint64(q) != 0 {
				for row := range uint64(max(1, c.SlotRows)) {
					each(at.Slot, row, row)
				}
			}
			continue
		}
		i := i.seenBy(c)
		table, q := at.In(c.pool()), uint64(max(1, c.RowTokens))
		pageRows := uint64(s.PageTokens) / q
		start := from
		if c.Window > 0 {
			if to > c.Window && to-c.Window > start {
				start = to - c.Window
			}
			for c.Chunked && start/c.Window < to/c.Window { // the next token does not attend to earlier chunks
				start++
			}
			if start == to {
				continue
			}
			start = i.floor(start, s.PageTokens)
		}
		for row := range (to + q - 1) / q {
			whole := (row+1)*q <= to
			if from == to || (row+1)*q <= start || !whole && !c.OpenRow {
				continue
			}
			owner := i.owner(row, uint32(q), s.PageTokens, to)
			if owner >= 0 && owner != e.Rank.CP {
				continue
			}
			place := row
			if turn := uint64(i.Split.Turn()); turn > 0 {
				place = row/turn/uint64(i.CP)*turn + row%turn
			}
			first := table.First / q
			if i.Split.Turn() > 0 {
				first /= uint64(i.CP)
			}
			each(table.Pages[(place-first)/pageRows], place%pageRows, row)
		}
	}
}

// place generates a rank's placement, with ascending, descending or shuffled pages.
func (i *Instance) place(t *rapid.T, side string, r Rank, prefix, length uint64) Placement {
	var p Placement
	for _, pool := range i.Pools(r) {
		first, n := pool.Need(prefix, length)
		all := countTo(int(pool.Pages))
		switch rapid.IntRange(0, 3).Draw(t, side+" order of pages") {
		case 0:
			slices.Reverse(all)
		case 1:
		default:
			all = rapid.Permutation(all).Draw(t, side+" pages")
		}
		p.Tables = append(p.Tables, pool.ID().Table(PageTable{first, all[:n]}))
	}
	if slots, has := i.Slots(r); has {
		p.Slot = rapid.Uint32Range(0, slots-1).Draw(t, side+" slot")
	}
	p.MetaRow = rapid.Uint32Range(0, 3).Draw(t, side+" metadata row")
	return p
}

// expand visits every row of a copy.
func (c *Copy) expand(visit func(source, target uint64)) {
	for _, r := range c.Runs {
		for n := range r.Count {
			s := c.Source.Offset + uint64(r.Source+n*r.SourceStep)*c.Source.UnitStride
			t := c.Target.Offset + uint64(r.Target+n*r.TargetStep)*c.Target.UnitStride
			for i := range uint64(c.Count[0]) {
				for j := range uint64(c.Count[1]) {
					visit(s+i*c.Source.Stride[0]+j*c.Source.Stride[1], t+i*c.Target.Stride[0]+j*c.Target.Stride[1])
				}
			}
		}
	}
}

// expand visits every row of a range.
func (r *Range) expand(visit func(at uint64)) {
	for _, run := range r.Runs {
		for n := range run.Count {
			at := r.Offset + uint64(run.First+n*run.Step)*r.UnitStride
			for i := range uint64(r.Count[0]) {
				for j := range uint64(r.Count[1]) {
					visit(at + i*r.Stride[0] + j*r.Stride[1])
				}
			}
		}
	}
}

// nests checks that each stride covers the inner dimensions. Providers rely on this.
func (r *Range) nests() error {
	in := r.Bytes
	for n := 1; n >= 0; n-- {
		if r.Count[n] < 1 {
			return fmt.Errorf("count %d is 0", n)
		}
		if r.Count[n] > 1 {
			if r.Stride[n] < in {
				return fmt.Errorf("stride %d is %d, within it are %d bytes", n, r.Stride[n], in)
			}
			in += uint64(r.Count[n]-1) * r.Stride[n]
		}
	}
	if r.UnitStride < in {
		return fmt.Errorf("unit stride is %d, a unit has %d bytes", r.UnitStride, in)
	}
	return nil
}
