package kv

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
)

// shard checks the box, strides and bounds of one shard in isolation.
func (v *validator) shard(e *Engine, s *Shard, c *Component) {
	where := spot{rank: &e.Rank, component: s.Component}
	if h := s.Heads; h.Low < 0 || h.Low >= h.High || h.High > c.Heads {
		v.refuse("heads", s.Component, h.String(), "%s: heads are %s, want a range within the %d heads of the component", where, h, c.Heads)
		return
	}
	if !v.pageTokens(e, s, c, where) {
		return
	}
	if !v.within("layers", s.Component, where, len(s.Layers), 1, maxLayers) ||
		!v.ascending(s.Component, where, len(s.Layers), func(n int) int { return s.Layers[n].Layer }) {
		return
	}
	if c.HeadBytes < 1 || c.HeadBytes > maxHeadBytes || c.Heads > maxHeads {
		return // already reported by v.model
	}
	span, ok := v.strides(where, s, c)
	if !ok {
		return
	}
	for n := range s.Layers {
		t := &s.Layers[n]
		if _, has := slices.BinarySearch(c.Layers, t.Layer); !has {
			v.refuse("layers", s.Component, strconv.Itoa(t.Layer), "%s: holds layer %d, which the component does not have (%s)", where, t.Layer, FormatLayers(c.Layers))
			return
		}
		if t.Pages == 0 {
			v.refuse("pages", s.Component, "0", "%s: layer %d has 0 pages, want at least 1", where, t.Layer)
			return
		}
		end, fits := extent(t.Offset, t.Pages, s.PageStride, span)
		what := func() string { return fmt.Sprintf("the %d pages of %s layer %d", t.Pages, s.Component, t.Layer) }
		v.inside(e, s.Component, what, t.Region, t.Offset, end, fits)
	}
}

// pageTokens checks the page size of a shard. Within an instance, all components of a
// pool must have the same page size. Pages must hold whole rows.
func (v *validator) pageTokens(e *Engine, s *Shard, c *Component, where spot) bool {
	if c.Kind == Slot {
		if s.PageTokens != 0 {
			v.refuse("page_tokens", s.Component, strconv.FormatUint(uint64(s.PageTokens), 10), "%s: page_tokens is %d, want 0: it has slots, no pages", where, s.PageTokens)
		}
		return s.PageTokens == 0
	}
	if !v.within("page_tokens", s.Component, where, int(s.PageTokens), 1, maxPageTokens) {
		return false
	}
	if q := c.rowTokens(); s.PageTokens%q != 0 {
		v.refuse("page_tokens", s.Component, strconv.FormatUint(uint64(s.PageTokens), 10),
			"%s: pages hold %d tokens, want a multiple of the %d tokens of a row", where, s.PageTokens, q)
		return false
	}
	if turn := v.i.splitOf(c).Turn(); turn > 1 && v.i.CP > 1 && s.pageRows(c)%turn != 0 {
		v.refuse("cp_split", s.Component, v.i.Split.String(),
			"%s: pages hold %d rows, and cp ranks take turns of %d: want pages of whole turns", where, s.pageRows(c), turn)
		return false
	}
	if _, ok := v.size[c.pool()]; !ok {
		v.size[c.pool()], v.sizeOf[c.pool()] = s.PageTokens, e.Rank
	}
	if size := v.size[c.pool()]; s.PageTokens != size {
		v.refuse("page_tokens", s.Component, strconv.FormatUint(uint64(s.PageTokens), 10),
			"%s: pages hold %d tokens, but those of rank %v hold %d: want one page size in an instance, for all components of a window or group",
			where, s.PageTokens, v.sizeOf[c.pool()], size)
	}
	return true
}

// strides checks that no two rows of a page, and no two pages, share a byte. The result `span` is
// the extent in bytes of one page's rows, across all heads.
func (v *validator) strides(where spot, s *Shard, c *Component) (span uint64, ok bool) {
	type direction struct {
		field  string
		count  uint32
		stride uint64
	}
	heads := direction{"head_stride", uint32(s.Heads.High - s.Heads.Low), s.HeadStride}
	ds := []direction{{"row_stride", s.pageRows(c), s.RowStride}}
	if !s.HeadsOutside() {
		ds = append([]direction{heads}, ds...)
	}
	slices.SortStableFunc(ds, func(a, b direction) int { return cmp.Compare(a.stride, b.stride) })
	span = c.HeadBytes
	for _, d := range ds {
		if d.stride > maxRegion {
			v.refuse(d.field, s.Component, strconv.FormatUint(d.stride, 10), "%s: %s is %d bytes, want at most %d", where, d.field, d.stride, uint64(maxRegion))
			return 0, false
		}
		if d.count == 1 {
			continue
		}
		if d.stride < span {
			v.refuse(d.field, s.Component, strconv.FormatUint(d.stride, 10), "%s: %s is %d bytes, want at least %d, the size of the inner dimensions: rows would overlap",
				where, d.field, d.stride, span)
			return 0, false
		}
		if span, ok = extent(0, d.count, d.stride, span); !ok || span > maxRegion {
			v.refuse(d.field, s.Component, strconv.FormatUint(d.stride, 10), "%s: %s is %d bytes, so that a page spans more than %d bytes",
				where, d.field, d.stride, uint64(maxRegion))
			return 0, false
		}
	}
	if s.PageStride < span || s.PageStride > maxRegion {
		v.refuse("page_stride", s.Component, strconv.FormatUint(s.PageStride, 10), "%s: page_stride is %d bytes, want at least the %d that the rows of a page span, and at most %d",
			where, s.PageStride, span, uint64(maxRegion))
		return 0, false
	}
	if !s.HeadsOutside() {
		return span, true
	}
	pages, fits := extent(0, s.most(), s.PageStride, span)
	if !fits || heads.stride < pages || heads.stride > maxRegion {
		v.refuse(heads.field, s.Component, strconv.FormatUint(heads.stride, 10), "%s: head_stride is %d bytes, want at least %d (the extent of one head's pages) and at most %d",
			where, heads.stride, pages, uint64(maxRegion))
		return 0, false
	}
	if span, ok = extent(0, heads.count, heads.stride, span); !ok {
		v.refuse(heads.field, s.Component, strconv.FormatUint(heads.stride, 10), "%s: head_stride is %d bytes, want the %d heads to span at most %d bytes",
			where, heads.stride, heads.count, uint64(maxRegion))
	}
	return span, ok
}

// HeadsOutside reports whether the head dimension is outside the page dimension, so that all pages
// of one head precede the pages of the next head.
func (s *Shard) HeadsOutside() bool {
	return s.Heads.High-s.Heads.Low > 1 && s.HeadStride >= s.PageStride // the strides are equal if there is only one page
}

// most returns the largest page count among the shard's layers.
func (s *Shard) most() uint32 {
	pages := uint32(0)
	for _, l := range s.Layers {
		pages = max(pages, l.Pages)
	}
	return pages
}
