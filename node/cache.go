package node

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"sync/atomic"
)

// Cache gives access to one request's part of an engine's memory. The Cache and its slices are valid
// until the callback of Transfer returns. If the Cache comes from a [Send] or [Receive], they are valid
// until the room is freed, the engine is detached or the node is closed.
//
// Device memory has no slices. Use Place, or the Region and Offset of each [Row].
type Cache struct {
	storage  *storage
	at       Placement
	from, to uint64 // the tokens that the room transfers
	value    []byte // with OwnPages, replaces the metadata row
	freed    atomic.Bool
}

var errFreed = errors.New("node: the cache is used after its pages were freed")

// Place returns the request's pages and state slot. The caller must not change them.
func (c *Cache) Place() Placement { return c.at }

func (c *Cache) pin() bool { return !c.freed.Load() && c.storage.pin() }

func (c *Cache) mustPin() {
	if !c.pin() {
		panic(errFreed)
	}
}

// Meta returns the bytes that travel with the cache, such as the first generated token. Prefill writes
// them, and decode reads them. Meta panics if the Cache is no longer valid.
func (c *Cache) Meta() []byte {
	c.mustPin()
	defer c.storage.unpin()
	m := c.storage.own.Meta
	if m.Rows == 0 {
		return c.value
	}
	return c.storage.bytes(m.Region, m.Offset+uint64(c.at.MetaRow)*m.RowBytes+MetaHeader, m.RowBytes-MetaHeader)
}

// Rows iterates over the memory of tokens [from, to) without copying, by component, layer, token and head.
// It skips what this rank does not hold for the request. It panics if the Cache is no longer valid.
func (c *Cache) Rows(from, to uint64) iter.Seq2[Row, []byte] {
	s := c.storage
	return c.each(func(visit func(Row)) {
		s.layout.EachRow(s.own.Rank, &c.at, max(from, c.from), min(to, c.to), visit)
		if max(from, c.from) < c.to && to >= c.to {
			s.layout.EachOpenRow(s.own.Rank, &c.at, c.to, visit)
		}
	})
}

// State iterates like Rows over the request's state, such as that of Mamba layers.
func (c *Cache) State() iter.Seq2[Row, []byte] {
	return c.each(func(visit func(Row)) { c.storage.layout.EachStateAt(c.storage.own.Rank, &c.at, c.to, visit) })
}

func (c *Cache) each(walk func(visit func(Row))) iter.Seq2[Row, []byte] {
	return func(yield func(Row, []byte) bool) {
		c.mustPin()
		defer c.storage.unpin()
		more := true
		walk(func(r Row) { more = more && yield(r, c.storage.bytes(r.Region, r.Offset, r.Component.HeadBytes)) })
	}
}

// WriteToken copies b to the start of a token's bytes. It fills the token's rows in the order of Rows,
// except that components with a sliding window come last. It fails if this rank holds fewer than len(b)
// bytes of the token. If the two sides divide heads or layers differently, use Rows.
func (c *Cache) WriteToken(token uint64, b []byte) error {
	return c.copyToken(token, len(b), func(row []byte) { b = b[copy(row, b):] })
}

// ReadToken fills b from the start of a token's bytes. It is the reverse of WriteToken.
func (c *Cache) ReadToken(token uint64, b []byte) error {
	return c.copyToken(token, len(b), func(row []byte) { b = b[copy(b, row):] })
}

func (c *Cache) copyToken(token uint64, size int, move func(row []byte)) error {
	if !c.pin() {
		return errFreed
	}
	defer c.storage.unpin()
	if token < c.from || token >= c.to {
		return fmt.Errorf("node: token: got %d, want at least %d and less than %d", token, c.from, c.to)
	}
	var rows []Row
	held := 0
	for r, row := range c.Rows(token, token+1) {
		if row == nil {
			return fmt.Errorf("node: token %d: got device memory in region %d, want host memory", token, r.Region)
		}
		rows, held = append(rows, r), held+len(row)
	}
	if size > held {
		return fmt.Errorf("node: token %d: got %d bytes, want at most the %d that this rank holds", token, size, held)
	}
	// If the token lies before a component's sliding window, one side may have no rows of that component
	// for it. A token leaves the shortest window first. Sort that window last, so that missing rows do
	// not shift the offsets of the other rows.
	reach := func(r Row) uint64 { return cmp.Or(uint64(r.Component.Window), math.MaxUint64) }
	slices.SortStableFunc(rows, func(a, b Row) int { return cmp.Compare(reach(b), reach(a)) })
	for _, r := range rows {
		move(c.storage.bytes(r.Region, r.Offset, r.Component.HeadBytes))
	}
	return nil
}
