package kv

// pattern describes the rows that a move copies within one page. The field `bytes` is the length of
// each row. Row (i, j) is at offset i*source[0] + j*source[1] in the source, and likewise in the
// target.
type pattern struct {
	bytes          uint64
	count          [2]uint32
	source, target [2]uint64
}

// dim is one dimension in which rows repeat.
type dim struct {
	count          uint32
	source, target uint64
}

// rowsOf returns the pattern that copies `count` rows for each head. Each row is rowBytes long. Rows
// that are contiguous on both sides are merged. The outer dimension is the dimension with the larger
// stride at the target, so that a grant's inner dimension fits within one outer stride.
func rowsOf(count, heads uint32, rowBytes uint64, source, target strides) pattern {
	inner := dim{heads, source.head, target.head}
	outer := dim{count, source.step, target.step}
	if outer.count == 1 || (inner.count > 1 && outer.target < inner.target) {
		inner, outer = outer, inner
	}
	p := pattern{bytes: rowBytes}
	// Drop a dimension with a count of 1, and merge a contiguous dimension into the row.
	if inner.count == 1 || p.grow(inner) {
		inner = outer
		outer = dim{count: 1}
		if inner.count == 1 || p.grow(inner) {
			inner = dim{count: 1}
		}
	} else if outer.count > 1 && outer.source == uint64(inner.count)*inner.source && outer.target == uint64(inner.count)*inner.target {
		inner.count *= outer.count
		outer = dim{count: 1}
	}
	if outer.count == 1 {
		// If only one dimension remains, that dimension goes at index 0. The unused dimension has
		// stride 0.
		inner, outer = dim{count: 1}, inner
	}
	p.count = [2]uint32{outer.count, inner.count}
	p.source = [2]uint64{outer.source, inner.source}
	p.target = [2]uint64{outer.target, inner.target}
	return p
}

// grow merges the rows along d into one row if they are contiguous on both sides, and reports
// whether the rows were merged.
func (p *pattern) grow(d dim) bool {
	if d.source != p.bytes || d.target != p.bytes {
		return false
	}
	p.bytes *= uint64(d.count)
	return true
}
