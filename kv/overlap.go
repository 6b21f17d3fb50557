package kv

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
)

// lattice describes the bytes of one tensor as rows that repeat in up to three nested dimensions,
// the largest stride first. A dimension's stride is at least the extent of its inner dimensions.
type lattice struct {
	component string // empty for the metadata rows
	layer     int
	group     uint32
	page      [2]uint64 // the stride of pages, and the extent of one page
	offset    uint64
	strides   [3]uint64
	spans     [4]uint64 // spans[n] is the extent in bytes without the n outermost dimensions
}

func (l *lattice) String() string {
	if l.component == "" {
		return "metadata rows"
	}
	return fmt.Sprintf("%s layer %d", l.component, l.layer)
}

// latticeOf returns the lattice of one tensor of a shard. The shard must have passed
// validator.shard.
func latticeOf(s *Shard, t *LayerTensor, c *Component) lattice {
	l := lattice{component: s.Component, layer: t.Layer, group: c.Group, offset: t.Offset}
	counts := [3]uint32{t.Pages, s.pageRows(c), uint32(s.Heads.High - s.Heads.Low)}
	l.strides = [3]uint64{s.PageStride, s.RowStride, s.HeadStride}
	swap := func(a, b int) {
		counts[a], counts[b] = counts[b], counts[a]
		l.strides[a], l.strides[b] = l.strides[b], l.strides[a]
	}
	if l.strides[1] < l.strides[2] && counts[2] > 1 || counts[1] == 1 {
		swap(1, 2)
	}
	if s.HeadsOutside() {
		swap(0, 1)
	}
	l.spans[3] = c.HeadBytes
	for n := 2; n >= 0; n-- {
		l.spans[n] = l.spans[n+1] + uint64(counts[n]-1)*l.strides[n]
		if counts[n] == 1 {
			l.strides[n] = 0
		}
	}
	l.page = [2]uint64{s.PageStride, l.spans[0] - uint64(t.Pages-1)*s.PageStride}
	return l
}

// overlaps rejects tensors of an engine that share a byte, unless they are of groups that share their
// pages. Tensors may be interleaved (by page, by token, by head) if they repeat with the same strides.
// Tensors with different strides count as overlapping if their extents intersect.
func (v *validator) overlaps(e *Engine) {
	for region, ls := range v.i.lattices(e) {
		for cluster := range clusters(ls, 0) {
			a, b, found := within(cluster, 0)
			if found && samePages(cluster) {
				a, b, found = collisionInAGroup(cluster)
			}
			if found {
				v.refuse("offset", "", a+", "+b, "rank %v: %s and %s overlap in region %d: every tensor needs bytes of its own", e.Rank, a, b, region)
				break
			}
		}
	}
}

// SharedGroups returns the groups of a valid rank that lie in the same memory as another, each with the
// lowest number among those that share with it. Page n of one such group has the bytes of page n of the
// others, and of none of their other pages. A request's tables for them must therefore list distinct pages.
func (i *Instance) SharedGroups(r Rank) map[uint32]uint32 {
	shared := map[uint32]uint32{}
	e := i.engine(r)
	if e == nil || !slices.ContainsFunc(i.Model.Components, func(c Component) bool { return c.Group > 0 }) {
		return shared
	}
	for _, ls := range i.lattices(e) {
		for cluster := range clusters(ls, 0) {
			if _, _, found := within(cluster, 0); found {
				for n := range cluster {
					join(shared, cluster[0].group, cluster[n].group)
				}
			}
		}
	}
	return shared
}

// join merges the sets of two groups in a result of SharedGroups.
func join(shared map[uint32]uint32, a, b uint32) {
	shared[a], shared[b] = cmp.Or(shared[a], a), cmp.Or(shared[b], b)
	low, high := min(shared[a], shared[b]), max(shared[a], shared[b])
	for group, set := range shared {
		if set == high {
			shared[group] = low
		}
	}
}

// lattices returns the tensors and metadata rows of an engine, by region.
func (i *Instance) lattices(e *Engine) [][]lattice {
	regions := make([][]lattice, len(e.RegionBytes))
	for n := range e.Shards {
		s := &e.Shards[n]
		c := i.Model.component(s.Component)
		for k := range s.Layers {
			t := &s.Layers[k]
			regions[t.Region] = append(regions[t.Region], latticeOf(s, t, c))
		}
	}
	if m := e.Meta; m.Rows > 0 && uint64(m.Region) < uint64(len(regions)) {
		if end, ok := extent(m.Offset, m.Rows, m.RowBytes, m.RowBytes); ok {
			w := end - m.Offset
			regions[m.Region] = append(regions[m.Region], lattice{offset: m.Offset, spans: [4]uint64{w, w, w, w}})
		}
	}
	return regions
}

// samePages reports whether the tensors of a cluster are all of groups that may share memory, and
// whether only pages with the same number can meet. That holds if their first pages lie within one
// page stride, or if the tensors have the same place and shape.
func samePages(cluster []lattice) bool {
	first, inOneStride, alike := &cluster[0], true, true
	for n := range cluster {
		l := &cluster[n]
		if l.group == 0 || l.page[0] != first.page[0] {
			return false
		}
		inOneStride = inOneStride && l.offset-first.offset+l.page[1] <= first.page[0]
		alike = alike && l.offset == first.offset && l.strides == first.strides && l.spans == first.spans
	}
	return inOneStride || alike
}

// collisionInAGroup finds two tensors of the same group that share a byte.
func collisionInAGroup(cluster []lattice) (a, b string, found bool) {
	groups := map[uint32][]lattice{}
	for _, l := range cluster {
		groups[l.group] = append(groups[l.group], l)
	}
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		if a, b, found = collision(groups[group], 0); found {
			break
		}
	}
	return a, b, found
}

// clusters sorts tensors, and yields each chain of two or more whose extents overlap, ignoring the
// outermost dimensions of each tensor. The argument `depth` is the number of dimensions to ignore.
func clusters(ls []lattice, depth int) iter.Seq[[]lattice] {
	return func(yield func([]lattice) bool) {
		slices.SortStableFunc(ls, func(x, y lattice) int { return cmp.Compare(x.offset, y.offset) })
		for lo, hi := 0, 0; lo < len(ls); lo = hi {
			end := ls[lo].offset + ls[lo].spans[depth]
			for hi = lo + 1; hi < len(ls) && ls[hi].offset < end; hi++ {
				end = max(end, ls[hi].offset+ls[hi].spans[depth])
			}
			if hi-lo > 1 && !yield(ls[lo:hi]) {
				return
			}
		}
	}
}

// collision finds two tensors that share a byte, ignoring the `depth` outermost dimensions of each.
func collision(ls []lattice, depth int) (a, b string, found bool) {
	for cluster := range clusters(ls, depth) {
		if a, b, found = within(cluster, depth); found {
			break
		}
	}
	return a, b, found
}

// within looks for a collision in a cluster, one dimension further in. Tensors with different
// strides count as colliding. If all tensors repeat with the same stride, it is enough to check one
// repetition, with the offsets taken modulo that stride.
func within(ls []lattice, depth int) (a, b string, found bool) {
	if depth == len(ls[0].strides) {
		return ls[0].String(), ls[1].String(), true
	}
	stride, base := ls[0].strides[depth], ls[0].offset
	inner := slices.Clone(ls)
	for n := range inner {
		l := &inner[n]
		if l.strides[depth] != stride {
			return ls[0].String(), l.String(), true
		}
		if stride > 0 {
			l.offset = (l.offset - base) % stride
			if l.offset+l.spans[depth+1] > stride {
				return ls[0].String(), l.String(), true
			}
		}
	}
	return collision(inner, depth+1)
}
