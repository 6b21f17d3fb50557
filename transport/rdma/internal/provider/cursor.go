package provider

import "kvferry/transport/rdma"

// Cursor is a position in the rows of a write. The zero value is the start. A cursor can be
// copied, to resume from the same position later.
type Cursor struct {
	rdma.Rows     // Source, Target and Bytes describe the rest of the current row
	Copy      int // index of the current element of Write.Copies
	begun     bool
}

// Next moves to the next row if the current one is used up. It reports false at the end.
func (c *Cursor) Next(copies []rdma.Copy) bool {
	for c.Bytes == 0 {
		if !c.begun {
			if c.Copy == len(copies) {
				return false
			}
			c.Rows, c.begun = rdma.RowsOf(&copies[c.Copy]), true
		}
		if !c.Rows.Next() {
			c.Copy++
			c.begun = false
		}
	}
	return true
}

// Skip consumes n bytes of the current row.
func (c *Cursor) Skip(n uint64) {
	c.Source, c.Target, c.Bytes = c.Source+n, c.Target+n, c.Bytes-n
}
