package pattern

import (
	"fmt"
	"sync"

	"kvferry/kv"
)

// Guard detects stray writes to the memory of a decode engine.
//
// A page is clean while it holds only canaries. It becomes dirty when a room takes it, and clean again
// when that room completes. The pages of a failed room stay dirty until a later room reuses them
// and completes. Only clean pages are checked for stray writes.
type Guard struct {
	cache *Cache
	pools []kv.Pool

	mu        sync.Mutex // guards the fields below
	dirtyPage map[kv.PoolID][]bool
	dirtySlot []bool
	dirtyRow  []bool
}

// NewGuard fills the cache with canaries.
func NewGuard(c *Cache) *Guard {
	for _, region := range c.regions {
		fillCanaries(region)
	}
	slots, _ := c.instance.Slots(c.engine.Rank)
	g := &Guard{
		cache: c, pools: c.instance.Pools(c.engine.Rank),
		dirtyPage: make(map[kv.PoolID][]bool), dirtySlot: make([]bool, slots), dirtyRow: make([]bool, c.engine.Meta.Rows),
	}
	for _, p := range g.pools {
		g.dirtyPage[p.ID()] = make([]bool, p.Pages)
	}
	return g
}

// Hold is the memory that one room occupies.
type Hold struct {
	guard *Guard
	at    kv.Placement

	clean map[kv.PoolID]bool // by window: whether the room's last page was clean when it was taken
}

// Take marks the memory of a new room as dirty.
func (g *Guard) Take(at kv.Placement) *Hold {
	g.mu.Lock()
	defer g.mu.Unlock()
	h := &Hold{guard: g, at: at, clean: make(map[kv.PoolID]bool)}
	for _, t := range at.Tables {
		dirty := g.dirtyPage[t.ID()]
		for _, p := range t.Pages {
			h.clean[t.ID()] = !dirty[p]
			dirty[p] = true
		}
	}
	g.mark(&at, true)
	return h
}

// mark sets the dirty flags of a room's slot and metadata row.
func (g *Guard) mark(at *kv.Placement, dirty bool) {
	if len(g.dirtySlot) > 0 {
		g.dirtySlot[at.Slot] = dirty
	}
	g.dirtyRow[at.MetaRow] = dirty
}

// Check compares a completed room with its pattern. It also checks the canaries in the unused part of
// the last page.
func (h *Hold) Check(room, tokens uint64) Damage {
	var d Damage
	c := h.guard.cache
	d.Add(wrongInRow(c.metaOf(h.at.MetaRow), metaSeed(room)), func() string { return "the metadata row" })
	c.last(room, &h.at, tokens, d.compare)
	for _, pool := range h.guard.pools {
		table := h.at.In(pool.ID())
		if len(table.Pages) == 0 {
			continue
		}
		at := kv.Placement{Tables: []kv.PoolTable{pool.ID().Table(table)}}
		from := max(table.First, pool.FirstKept(tokens))
		c.Check(&d, room, &at, from, tokens)
		if h.clean[pool.ID()] {
			c.checkUnwritten(&d, &at, tokens, table.First+uint64(len(table.Pages))*pool.Stripe())
		}
	}
	return d
}

// Restore refills the room's memory with canaries and marks it clean.
func (h *Hold) Restore() {
	c, g := h.guard.cache, h.guard
	for _, pool := range g.pools {
		for _, p := range h.at.In(pool.ID()).Pages {
			c.page(pool, p, fillCanary)
		}
	}
	c.slot(h.at.Slot, fillCanary)
	fillCanaries(c.metaOf(h.at.MetaRow))
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, t := range h.at.Tables {
		for _, p := range t.Pages {
			g.dirtyPage[t.ID()][p] = false
		}
	}
	g.mark(&h.at, false)
}

// Sweep checks the canaries in all clean memory. No room may be open.
func (g *Guard) Sweep() Damage {
	var d Damage
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, pool := range g.pools {
		for p, dirty := range g.dirtyPage[pool.ID()] {
			if !dirty {
				g.cache.page(pool, uint32(p), d.untouched)
			}
		}
	}
	for s, dirty := range g.dirtySlot {
		if !dirty {
			g.cache.slot(uint32(s), d.untouched)
		}
	}
	for r := range g.dirtyRow {
		if !g.dirtyRow[r] {
			d.Add(wrongCanaries(g.cache.metaOf(uint32(r))), func() string { return fmt.Sprintf("not granted: metadata row %d", r) })
		}
	}
	return d
}
