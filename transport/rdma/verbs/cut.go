package verbs

import (
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// chain is a stripe's reusable buffer for the work requests of one chunk.
type chain struct {
	rows   []row
	pieces []piece
}

// bounds holds the limits of one chain.
type bounds struct {
	card, rail int    // the local card and the peer's rail
	rows       int    // requests per chain
	pieces     int    // pieces per request
	request    uint64 // bytes per request
	bytes      uint64
}

// keyed is the part of a region that has one key.
type keyed struct {
	start, end uint64 // offsets
	key        uint32
}

func (k *keyed) has(offset uint64) bool { return k.start <= offset && offset < k.end }

// cut fills the chain with work requests for copies, starting at the cursor and staying within the
// limits in b. It returns the payload size. Byte ranges that are adjacent in the target share one
// request, until that request is full. A range is split where it crosses from one registration to
// the next.
func (c *chain) cut(copies []rdma.Copy, sources []*region, targets []*remoteRegion, at *provider.Cursor, b bounds) (total uint64) {
	c.rows, c.pieces = c.rows[:0], c.pieces[:0]
	last := uint64(0) // bytes of the last request
	var source *region
	var target *remoteRegion
	var local, remote keyed // most rows lie in the same registrations as the previous one
	for total < b.bytes && at.Next(copies) {
		if source != sources[at.Copy] || !local.has(at.Source) {
			source = sources[at.Copy]
			key, rest := source.local(b.card, at.Source)
			local = keyed{at.Source - at.Source%source.piece, at.Source + rest, key}
		}
		if target != targets[at.Copy] || !remote.has(at.Target) {
			target = targets[at.Copy]
			key, rest := target.remote(b.rail, at.Target)
			remote = keyed{at.Target - at.Target%target.piece, at.Target + rest, key}
		}
		lkey, rkey := local.key, remote.key
		n := min(at.Bytes, b.bytes-total, local.end-at.Source, remote.end-at.Target, b.request)
		from, to := source.addr+at.Source, target.addr+at.Target
		if k := len(c.rows) - 1; k >= 0 && c.rows[k].rkey == rkey && c.rows[k].remote+last == to && last+n <= b.request && c.gather(k, from, n, lkey, b.pieces) {
			last += n
		} else if len(c.rows) == b.rows {
			break
		} else {
			// Assigning the fields is faster than appending values, which are built on the stack and copied.
			c.pieces, c.rows = longer(c.pieces), longer(c.rows)
			p, r := &c.pieces[len(c.pieces)-1], &c.rows[len(c.rows)-1]
			p.addr, p.length, p.lkey = from, uint32(n), lkey
			r.pieces, r.remote, r.rkey = c.pieces[len(c.pieces)-1:], to, rkey
			last = n
		}
		total += n
		at.Skip(n)
	}
	return total
}

// longer returns s with one more element, which may hold an earlier value.
func longer[T any](s []T) []T {
	if len(s) < cap(s) {
		return s[:len(s)+1]
	}
	var zero T
	return append(s, zero)
}

// gather adds source memory to request k, the last one, or reports false if it is full. That
// request's pieces are at the end of c.pieces, so appending keeps them contiguous.
func (c *chain) gather(k int, from, n uint64, lkey uint32, most int) bool {
	r := &c.rows[k]
	p := &r.pieces[len(r.pieces)-1]
	if p.lkey == lkey && p.addr+uint64(p.length) == from && uint64(p.length)+n <= 1<<31 {
		p.length += uint32(n)
		return true
	}
	if len(r.pieces) == most {
		return false
	}
	first := len(c.pieces) - len(r.pieces)
	c.pieces = append(c.pieces, piece{from, uint32(n), lkey})
	r.pieces = c.pieces[first:]
	return true
}
