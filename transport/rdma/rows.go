package rdma

// Rows iterates over the rows of a copy by run, unit, outer index and inner index. It merges
// rows that are adjacent on both sides, and does not allocate.
//
//	rows := rdma.RowsOf(&c)
//	for rows.Next() {
//		copy(target[rows.Target:][:rows.Bytes], source[rows.Source:][:rows.Bytes])
//	}
type Rows struct {
	Source, Target uint64 // offsets in their regions
	Bytes          uint64

	copy  *Copy
	bytes uint64 // length of a row after merging dimensions
	count [2]uint32

	ahead struct{ source, target, bytes uint64 } // read but not returned yet; bytes is 0 at the end

	run, unit uint32 // position of the first row that has not been read
	i, j      uint32
}

// RowsOf returns an iterator over a copy that has passed Check.
func RowsOf(c *Copy) Rows {
	r := Rows{copy: c, bytes: c.Bytes, count: c.Count}
	if c.Source.Stride[1] == r.bytes && c.Target.Stride[1] == r.bytes {
		r.bytes *= uint64(r.count[1])
		r.count[1] = 1
	}
	if r.count[1] == 1 && c.Source.Stride[0] == r.bytes && c.Target.Stride[0] == r.bytes {
		r.bytes *= uint64(r.count[0])
		r.count[0] = 1
	}
	r.read()
	return r
}

// Next advances to the next row, and reports false at the end.
func (r *Rows) Next() bool {
	a := &r.ahead
	if a.bytes == 0 {
		return false
	}
	r.Source, r.Target, r.Bytes = a.source, a.target, a.bytes
	for r.read(); a.source == r.Source+r.Bytes && a.target == r.Target+r.Bytes && a.bytes > 0; r.read() {
		r.Bytes += a.bytes
	}
	return true
}

// read moves one row to r.ahead, or a whole run if that has no gap on either side.
func (r *Rows) read() {
	c, a := r.copy, &r.ahead
	if int(r.run) == len(c.Runs) {
		a.bytes = 0
		return
	}
	run := &c.Runs[r.run]
	a.source = c.Source.Offset + (uint64(run.Source)+uint64(r.unit)*uint64(run.SourceStep))*c.Source.UnitStride
	a.target = c.Target.Offset + (uint64(run.Target)+uint64(r.unit)*uint64(run.TargetStep))*c.Target.UnitStride
	a.bytes = r.bytes
	if r.count != [2]uint32{1, 1} {
		a.source += uint64(r.i)*c.Source.Stride[0] + uint64(r.j)*c.Source.Stride[1]
		a.target += uint64(r.i)*c.Target.Stride[0] + uint64(r.j)*c.Target.Stride[1]
		r.j++
		if r.j < r.count[1] {
			return
		}
		r.j = 0
		r.i++
		if r.i < r.count[0] {
			return
		}
		r.i = 0
	} else if uint64(run.SourceStep)*c.Source.UnitStride == r.bytes && uint64(run.TargetStep)*c.Target.UnitStride == r.bytes {
		a.bytes *= uint64(run.Count)
		r.run++
		return
	}
	r.unit++
	if r.unit >= run.Count {
		r.unit = 0
		r.run++
	}
}
