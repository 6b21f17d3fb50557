package pattern

import (
	"errors"
	"fmt"
	"slices"

	"kvferry/actors"
	"kvferry/kv"
	"kvferry/transport/rdma"
)

// Cache is the memory of one engine.
type Cache struct {
	Memory []*rdma.Memory

	instance *kv.Instance
	engine   *kv.Engine
	regions  [][]byte // the bytes of Memory
}

// NewCache allocates the memory of one rank of an instance. name labels the memory files.
func NewCache(name string, instance *kv.Instance, rank kv.Rank) (*Cache, error) {
	n := slices.IndexFunc(instance.Engines, func(e kv.Engine) bool { return e.Rank == rank })
	if n < 0 {
		return nil, fmt.Errorf("the deployment has no rank %s", rank)
	}
	c := &Cache{instance: instance, engine: &instance.Engines[n]}
	for i, size := range c.engine.RegionBytes {
		m, err := rdma.NewMemory(fmt.Sprintf("%s-%d", name, i), size)
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
		c.Memory, c.regions = append(c.Memory, m), append(c.regions, m.Bytes())
	}
	return c, nil
}

// Close frees the memory. The engine must be detached first.
func (c *Cache) Close() (err error) {
	for _, m := range c.Memory {
		err = errors.Join(err, m.Close())
	}
	return err
}

// visitRow receives a row of one head, with the seed of its pattern.
type visitRow func(seed uint64, p Place, row []byte)

func fillPattern(seed uint64, _ Place, row []byte) { fillRow(row, seed) }

// visitor adapts visit to the row iterators of package kv.
func (c *Cache) visitor(room uint64, visit visitRow) func(kv.Row) {
	var of *kv.Component
	layer, base := 0, uint64(0)
	return func(r kv.Row) {
		if r.Component != of || r.Layer != layer { // rows arrive grouped by tensor
			of, layer = r.Component, r.Layer
			base = patternBase(room, of.Name, layer)
		}
		visit(patternSeed(base, r.Head, r.Row), Place{of.Name, layer, r.Head, r.Row}, c.regions[r.Region][r.Offset:][:of.HeadBytes])
	}
}

// rows visits every row whose last token is in [from, to). It skips rows for which the placement has
// no page.
func (c *Cache) rows(room uint64, at *kv.Placement, from, to uint64, visit visitRow) {
	c.instance.EachRow(c.engine.Rank, at, from, to, c.visitor(room, visit))
}

// last visits the partly filled rows and the state of a room.
func (c *Cache) last(room uint64, at *kv.Placement, tokens uint64, visit visitRow) {
	c.instance.EachOpenRow(c.engine.Rank, at, tokens, c.visitor(room, visit))
	c.instance.EachState(c.engine.Rank, at.Slot, tokens, c.visitor(room, visit))
}

// Fill writes the pattern for tokens [from, to) of a room.
func (c *Cache) Fill(room uint64, at *kv.Placement, from, to uint64) {
	c.rows(room, at, from, to, fillPattern)
}

// FillLast writes the pattern for the parts that only the last chunk sends: the state, the
// partly filled rows and the metadata row.
func (c *Cache) FillLast(room uint64, at *kv.Placement, tokens uint64) {
	c.last(room, at, tokens, fillPattern)
	fillRow(c.metaOf(at.MetaRow), metaSeed(room))
}

// Byte identifies one byte of a room.
type Byte struct {
	Place
	Offset uint64 // within the row
}

// Flip corrupts b if the chunk [from, to) contains it, and reports whether it did. last marks
// the last chunk of the room.
func (c *Cache) Flip(at *kv.Placement, from, to uint64, last bool, b Byte) (flipped bool) {
	flip := func(_ uint64, p Place, row []byte) {
		if p == b.Place && b.Offset < uint64(len(row)) {
			row[b.Offset] ^= 1
			flipped = true
		}
	}
	c.rows(0, at, from, to, flip)
	if last {
		c.last(0, at, to, flip)
	}
	return flipped
}

// compare is a visitRow that counts the bytes that differ from the pattern.
func (d *Damage) compare(seed uint64, p Place, row []byte) {
	if n := wrongInRow(row, seed); n > 0 {
		d.Add(n, p.String)
	}
}

// untouched is a visitRow that counts overwritten canaries.
func (d *Damage) untouched(_ uint64, p Place, row []byte) {
	if n := wrongCanaries(row); n > 0 {
		d.Add(n, func() string { return "not granted: " + p.String() })
	}
}

// Check compares tokens [from, to) of a room with their pattern, and adds wrong bytes to d.
func (c *Cache) Check(d *Damage, room uint64, at *kv.Placement, from, to uint64) {
	c.rows(room, at, from, to, d.compare)
}

// checkUnwritten checks that the rows of tokens [from, to) still hold canaries. It skips a partly
// filled row that starts before token `from`, because that row may have been sent.
func (c *Cache) checkUnwritten(d *Damage, at *kv.Placement, from, to uint64) {
	visit := c.visitor(0, d.untouched)
	c.instance.EachRow(c.engine.Rank, at, from, to, func(r kv.Row) {
		if !r.Component.OpenRow || r.Row*uint64(r.Component.RowTokens) >= from {
			visit(r)
		}
	})
}

// page visits the rows of one page of a pool.
func (c *Cache) page(pool kv.Pool, page uint32, visit visitRow) {
	at := kv.Placement{Tables: []kv.PoolTable{pool.ID().Table(kv.PageTable{Pages: []uint32{page}})}}
	c.rows(0, &at, 0, pool.Stripe(), visit)
}

// slot visits all rows of one slot.
func (c *Cache) slot(slot uint32, visit visitRow) {
	// EachState skips a component if its RowTokens is above 1 and divides the request length. Only 1
	// divides a length of 1, so no component is skipped.
	c.instance.EachState(c.engine.Rank, slot, 1, c.visitor(0, visit))
}

func fillCanary(_ uint64, _ Place, row []byte) { fillCanaries(row) }

// MiddleLayer returns the median of the engine's layers, or 0 if the engine has only one.
func (c *Cache) MiddleLayer() int {
	var layers []int
	for _, s := range c.engine.Shards {
		for _, l := range s.Layers {
			layers = append(layers, l.Layer)
		}
	}
	slices.Sort(layers)
	layers = slices.Compact(layers)
	if len(layers) < 2 {
		return 0
	}
	return layers[len(layers)/2]
}

// metaOf returns a metadata row without KVFerry's header.
func (c *Cache) metaOf(row uint32) []byte {
	at := c.engine.Meta.Offset + uint64(row)*c.engine.Meta.RowBytes
	return c.regions[c.engine.Meta.Region][at+actors.MetaHeader : at+c.engine.Meta.RowBytes]
}

func metaSeed(room uint64) uint64 {
	return patternSeed(patternBase(room, metaComponent, 0), 0, 0)
}
