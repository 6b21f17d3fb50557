package paths

import (
	"cmp"
	"slices"

	"kvferry/kv"
)

// MergeCopies returns copies that move the same bytes in the longest possible rows. It joins the rows of
// different components and layers that use the same pages and are adjacent on both sides.
func MergeCopies(copies []kv.Copy) []kv.Copy {
	order, lists := make([]position, len(copies)), lists[kv.PairRun]{}
	for i := range copies {
		c := &copies[i]
		order[i] = position{lists.number(c.Runs), c.Target.Region, c.Target.Offset, i}
	}
	boxOf := func(c *kv.Copy) box { return box{[2]kv.Place{c.Source, c.Target}, c.Bytes, c.Count} }
	return merge(copies, order, boxOf, func(c *kv.Copy, b box) {
		c.Source, c.Target, c.Bytes, c.Count = b.sides[0], b.sides[1], b.bytes, b.count
	})
}

// MergeRanges does the same for a grant. A provider accepts a row only if it lies in one range, so merged
// copies need merged ranges.
func MergeRanges(ranges []kv.Range) []kv.Range {
	order, lists := make([]position, len(ranges)), lists[kv.Run]{}
	for i := range ranges {
		r := &ranges[i]
		order[i] = position{lists.number(r.Runs), r.Region, r.Offset, i}
	}
	boxOf := func(r *kv.Range) box {
		at := kv.Place{Region: r.Region, Offset: r.Offset, UnitStride: r.UnitStride, Stride: r.Stride}
		return box{[2]kv.Place{at, at}, r.Bytes, r.Count}
	}
	return merge(ranges, order, boxOf, func(r *kv.Range, b box) {
		r.Stride, r.Bytes, r.Count = b.sides[1].Stride, b.bytes, b.count
	})
}

// Pieces counts the stretches of bytes that are contiguous on both sides. An RDMA card needs a request for each.
func Pieces(copies []kv.Copy) (n uint64) {
	var last *kv.Copy
	var units, stretches uint64 // of its runs; a run of consecutive units is one stretch
	for i := range copies {
		c := &copies[i]
		if len(c.Runs) == 0 {
			continue
		}
		if last == nil || len(last.Runs) != len(c.Runs) || &last.Runs[0] != &c.Runs[0] {
			last, units, stretches = c, 0, 0
			for k := range c.Runs {
				r := &c.Runs[k]
				if units += uint64(r.Count); r.SourceStep == 1 && r.TargetStep == 1 {
					stretches++
				} else {
					stretches += uint64(r.Count)
				}
			}
		}
		if rows := uint64(c.Count[0]) * uint64(c.Count[1]); rows == 1 && c.Source.UnitStride == c.Bytes && c.Target.UnitStride == c.Bytes {
			n += stretches
		} else {
			n += rows * units
		}
	}
	return n
}

// lists numbers the slices of runs that a plan shares. It does not compare their contents: the copies of two
// page tables may happen to be equal where their ranges are not.
type lists[R any] map[list[R]]int

type list[R any] struct {
	first *R
	n     int
}

func (all lists[R]) number(runs []R) int {
	l := list[R]{n: len(runs)}
	if l.n > 0 {
		l.first = &runs[0]
	}
	n, known := all[l]
	if !known {
		n = len(all)
		all[l] = n
	}
	return n
}

// position says where the target of a copy or a range begins. Positions are small, and so quick to sort.
type position struct {
	list   int
	region uint32
	offset uint64
	index  int // of the copy or range
}

func (a position) compare(b position) int {
	switch {
	case a.list != b.list:
		return cmp.Compare(a.list, b.list)
	case a.region != b.region:
		return cmp.Compare(a.region, b.region)
	}
	return cmp.Compare(a.offset, b.offset)
}

// box is the rows of a copy or a range in one unit.
type box struct {
	sides [2]kv.Place // source and target
	bytes uint64
	count [2]uint32
}

// merge returns copies or ranges in the order of their positions, with neighbours joined.
func merge[T any](items []T, order []position, boxOf func(*T) box, setBox func(*T, box)) []T {
	slices.SortFunc(order, position.compare)
	out := make([]T, 0, len(items))
	first := 0 // in out, of the items with the current list and region
	for i, at := range order {
		if i > 0 && (at.list != order[i-1].list || at.region != order[i-1].region) {
			first = len(out)
		}
		out = append(out, items[at.index])
		// A key and a value may fill their layer's part of a page, which then joins the layer before it.
		for last := len(out) - 1; last > first; last-- {
			b, next := boxOf(&out[last-1]), boxOf(&out[last])
			joined := b.join(&next)
			if !joined {
				break
			}
			setBox(&out[last-1], b)
			out = out[:last]
		}
	}
	if len(out) < len(items) {
		return slices.Clone(out) // a room keeps the result, and would keep the spare capacity too
	}
	return out
}

// join extends each row by that of next, if it follows at once on both sides.
func (b *box) join(next *box) bool {
	if b.count != next.count {
		return false
	}
	for i, follows := range b.sides {
		follows.Offset += b.bytes
		if follows != next.sides[i] {
			return false
		}
	}
	b.bytes += next.bytes
	for d := 1; d >= 0; d-- {
		if b.count[d] > 1 && (b.sides[0].Stride[d] != b.bytes || b.sides[1].Stride[d] != b.bytes) {
			break
		}
		b.bytes *= uint64(b.count[d])
		b.count[d], b.sides[0].Stride[d], b.sides[1].Stride[d] = 1, 0, 0
	}
	return true
}
