package engine

import (
	"fmt"
	"slices"

	"kvferry/kv"
)

// Pools holds everything that a pooled engine allocates: pages of each window, state slots and metadata rows.
type Pools struct {
	pages []pagePool
	slots *Pool // nil if the model has no state
	rows  *Pool
	all   []*Pool // in the order of a Claim: pages by window, slots, rows
	spare Claim   // the amount of each pool that is never allocated; see matchSmallest
}

type pagePool struct {
	kv.Pool
	free *Pool
}

// Claim lists how much a request takes from each pool.
type Claim []uint32

// NewPools returns the pools of a rank, with everything free.
func NewPools(i *kv.Instance, r kv.Rank, rows uint32) *Pools {
	p := &Pools{rows: NewPool(rows)}
	for _, pool := range i.Pools(r) {
		free := NewPool(pool.Pages)
		p.pages, p.all = append(p.pages, pagePool{pool, free}), append(p.all, free)
	}
	if slots, has := i.Slots(r); has {
		p.slots = NewPool(slots)
		p.all = append(p.all, p.slots)
	}
	p.all = append(p.all, p.rows)
	p.spare = make(Claim, len(p.all))
	return p
}

// matchSmallest limits each page pool to the size of the smallest corresponding pool among the ranks of
// the DP group. A request needs pages at all ranks. A rank with a larger pool could run ahead and serve
// different requests, and the ranks would end up waiting for each other.
func (p *Pools) matchSmallest(instance *kv.Instance, dp int) {
	clear(p.spare)
	for _, e := range instance.Engines {
		if e.Rank.DP != dp {
			continue
		}
		for _, other := range instance.Pools(e.Rank) {
			for i, own := range p.pages {
				if other.ID() == own.ID() && other.Stripe() == own.Stripe() && other.Pages < own.Pages {
					p.spare[i] = max(p.spare[i], own.Pages-other.Pages)
				}
			}
		}
	}
}

// Claim returns what a request needs for the tokens [prefix, length). At prefill the prefix is 0.
func (p *Pools) Claim(prefix, length uint64) Claim {
	c := make(Claim, 0, len(p.all))
	for _, pool := range p.pages {
		_, n := pool.Need(prefix, length)
		c = append(c, uint32(min(n, 1<<32-1)))
	}
	if p.slots != nil {
		c = append(c, 1)
	}
	return append(c, 1)
}

// Within reports whether two claims together fit in a percentage of each pool. others may be nil.
func (p *Pools) Within(c, others Claim, percent int) bool {
	for i, pool := range p.all {
		share := uint64(pool.Total()-p.spare[i]) * uint64(percent) / 100
		other := uint64(0)
		if others != nil {
			other = uint64(others[i])
		}
		if uint64(c[i])+other > share {
			return false
		}
	}
	return true
}

// TooLarge explains why a request would not fit even in empty pools. It returns "" if the request would
// fit.
func (p *Pools) TooLarge(prefix, length uint64) string {
	c := p.Claim(prefix, length)
	for i, pool := range p.all {
		if c[i] <= pool.Total()-p.spare[i] {
			continue
		}
		if i >= len(p.pages) {
			return "the engine has no slot or no metadata row"
		}
		return fmt.Sprintf("tokens %d to %d need %d pages of %d tokens%s, the pool has %d",
			prefix, length, c[i], p.pages[i].PageTokens, windowOf(p.pages[i].Window), pool.Total()-p.spare[i])
	}
	return ""
}

func windowOf(w uint64) string {
	if w == 0 {
		return ""
	}
	return fmt.Sprintf(" (window %d)", w)
}

// Free describes the free pages and rows, for error messages.
func (p *Pools) Free() string {
	pages, total := p.Pages()
	text := fmt.Sprintf("%d of %d pages and %d of %d rows are free", pages, total, p.rows.Free(), p.rows.Total())
	if slices.Max(p.spare) > 0 {
		text += ", and another rank has a smaller pool"
	}
	return text
}

// Pages returns the free and total pages, summed over all pools.
func (p *Pools) Pages() (free, total uint32) {
	for _, pool := range p.pages {
		free, total = free+pool.free.Free(), total+pool.free.Total()
	}
	return free, total
}

// fits reports whether the pools have enough free pages, slots and rows for a claim.
func (p *Pools) fits(c Claim) bool {
	for i, pool := range p.all {
		if c[i] > pool.Free()-min(pool.Free(), p.spare[i]) {
			return false
		}
	}
	return true
}

// Take allocates the pages, slot and metadata row that a request needs. If any pool has too little free
// space, Take allocates nothing and returns false.
func (p *Pools) Take(prefix, length uint64) (kv.Placement, bool) {
	c := p.Claim(prefix, length)
	if !p.fits(c) {
		return kv.Placement{}, false
	}
	var at kv.Placement
	for i, pool := range p.pages {
		pages, _ := pool.free.Take(c[i])
		first, _ := pool.Need(prefix, length)
		at.Tables = append(at.Tables, pool.ID().Table(kv.PageTable{First: first, Pages: pages}))
	}
	if p.slots != nil {
		slot, _ := p.slots.Take(1)
		at.Slot = slot[0]
	}
	row, _ := p.rows.Take(1)
	at.MetaRow = row[0]
	return at, true
}

// Give frees what Take allocated.
func (p *Pools) Give(at kv.Placement) {
	for i, pool := range p.pages {
		pool.free.Give(at.Tables[i].Pages)
	}
	if p.slots != nil {
		p.slots.Give([]uint32{at.Slot})
	}
	p.rows.Give([]uint32{at.MetaRow})
}

// PagesOf returns the number of pages in a placement.
func PagesOf(at kv.Placement) int {
	n := 0
	for _, t := range at.Tables {
		n += len(t.Pages)
	}
	return n
}

// Add returns the sum of two claims. A nil c counts as empty.
func (c Claim) Add(o Claim) Claim { return c.each(o, func(a, b uint32) uint32 { return a + b }) }

// Sub returns c minus o.
func (c Claim) Sub(o Claim) Claim { return c.each(o, func(a, b uint32) uint32 { return a - b }) }

func (c Claim) each(o Claim, f func(a, b uint32) uint32) Claim {
	out := make(Claim, len(o))
	for i := range out {
		a := uint32(0)
		if c != nil {
			a = c[i]
		}
		out[i] = f(a, o[i])
	}
	return out
}
