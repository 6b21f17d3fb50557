package paths

import (
	"cmp"
	"slices"

	"kvferry/kv"
)

// MergeCopies returns copies that move the same bytes in the longest possible rows. It joins the rows of
// different components and layers that use the same pages and are adjacent on both sides.
func MergeCopies(copies []kv.Copy) []kv.Copy {
	boxes, lists := make([]box, len(copies)), lists[kv.PairRun]{}
	for i, c := range copies {
		boxes[i] = box{i, lists.number(c.Runs), [2]kv.Place{c.Source, c.Target}, c.Bytes, c.Count}
	}
	boxes = merge(boxes)
	out := make([]kv.Copy, 0, len(boxes))
	for _, b := range boxes {
		c := copies[b.first]
		c.Source, c.Target, c.Bytes, c.Count = b.sides[0], b.sides[1], b.bytes, b.count
		out = append(out, c)
	}
	return out
}

// MergeRanges does the same for a grant. A provider accepts a row only if it lies in one range, so merged
// copies need merged ranges.
func MergeRanges(ranges []kv.Range) []kv.Range {
	boxes, lists := make([]box, len(ranges)), lists[kv.Run]{}
	for i, r := range ranges {
		at := kv.Place{Region: r.Region, Offset: r.Offset, UnitStride: r.UnitStride, Stride: r.Stride}
		boxes[i] = box{i, lists.number(r.Runs), [2]kv.Place{at, at}, r.Bytes, r.Count}
	}
	boxes = merge(boxes)
	out := make([]kv.Range, 0, len(boxes))
	for _, b := range boxes {
		r := ranges[b.first]
		r.Stride, r.Bytes, r.Count = b.sides[1].Stride, b.bytes, b.count
		out = append(out, r)
	}
	return out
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
	if _, known := all[l]; !known {
		all[l] = len(all)
	}
	return all[l]
}

// box is the rows of a copy or a range in one unit.
type box struct {
	first int // the index of the copy or range that it begins with
	list  int
	sides [2]kv.Place // source and target
	bytes uint64
	count [2]uint32
}

func merge(boxes []box) []box {
	slices.SortFunc(boxes, func(a, b box) int {
		return cmp.Or(cmp.Compare(a.list, b.list), cmp.Compare(a.sides[1].Region, b.sides[1].Region), cmp.Compare(a.sides[1].Offset, b.sides[1].Offset))
	})
	out := boxes[:0]
	for _, b := range boxes {
		// A key and a value may fill their layer's part of a page, which then joins the layer before it.
		for len(out) > 0 && out[len(out)-1].join(&b) {
			b, out = out[len(out)-1], out[:len(out)-1]
		}
		out = append(out, b)
	}
	return out
}

// join extends each row by that of next, if it follows at once on both sides.
func (b *box) join(next *box) bool {
	if b.list != next.list || b.count != next.count {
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
