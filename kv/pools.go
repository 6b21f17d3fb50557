package kv

import (
	"cmp"
	"fmt"
	"slices"
)

// PoolID identifies a pool within an engine. At most one field is not 0.
type PoolID struct {
	Group  uint32
	Window uint64
}

func poolID(group uint32, window uint64) PoolID {
	if group > 0 {
		return PoolID{Group: group}
	}
	return PoolID{Window: window}
}

// pool returns the pool of a component. A Slot component of group 0 has none.
func (c *Component) pool() PoolID { return poolID(c.Group, c.Window) }

// Compare orders pools by group, and those of group 0 by window.
func (id PoolID) Compare(o PoolID) int {
	return cmp.Or(cmp.Compare(id.Group, o.Group), cmp.Compare(id.Window, o.Window))
}

func (id PoolID) String() string {
	if id.Group > 0 {
		return fmt.Sprintf("group %d", id.Group)
	}
	return fmt.Sprintf("window %d", id.Window)
}

// Table returns a request's pages as a table of this pool.
func (id PoolID) Table(t PageTable) PoolTable {
	return PoolTable{Group: id.Group, Window: id.Window, PageTable: t}
}

// Pool is the part of an engine's memory that holds the pages of one group, or of all components of
// group 0 with the same window. Components of a pool share their page numbers.
type Pool struct {
	Group      uint32
	Window     uint64 // in tokens; 0 means that the components keep all tokens
	PageTokens uint32 // this engine's page size, in tokens; 0 if the pages are the slots of a group's state
	Pages      uint32 // the smallest page count among the pool's tensors

	chunked bool
	split   Split
	cp, n   int // this engine's CP rank, and the number of CP ranks
}

// ID identifies the pool.
func (p Pool) ID() PoolID { return poolID(p.Group, p.Window) }

// state reports whether the pool's pages are slots.
func (p Pool) state() bool { return p.PageTokens == 0 && p.Group > 0 }

// Stripe returns the distance, in tokens of the request, between the starts of this engine's
// successive pages. The distance is PageTokens. If the CP ranks interleave their rows (see InTurns),
// the distance is PageTokens times the CP size. A slot covers the longest request.
func (p Pool) Stripe() uint64 {
	switch {
	case p.state():
		return maxTokens
	case p.split.Turn() > 0:
		return uint64(p.PageTokens) * uint64(p.n)
	}
	return uint64(p.PageTokens)
}

// FirstKept is Component.FirstKept for the pool's components.
func (p Pool) FirstKept(length uint64) uint64 { return firstKept(p.Window, p.chunked, length) }

// From returns the first token that the pool must keep when the tokens [prefix, length) are
// requested. Without a window, the result is `prefix`. With a window, the result is max(prefix,
// Component.FirstKept), rounded down to the start of a page. An empty range always gives `prefix`, and
// an empty window gives `length`.
func (p Pool) From(prefix, length uint64) uint64 {
	if p.Window == 0 || prefix >= length {
		return prefix
	}
	from := max(prefix, p.FirstKept(length))
	if from == length {
		return from
	}
	return from - from%p.Stripe()
}

// Need returns the range of pages that hold this engine's part of the tokens [prefix, length). The
// result `first` is the value for PageTable.First, and n is the number of pages. For a prefill
// engine, pass a prefix of 0. If the pool needs no token, n is 0, except that state always needs its slot.
func (p Pool) Need(prefix, length uint64) (first uint64, n int) {
	if p.state() {
		return 0, 1
	}
	stripe := p.Stripe()
	from := p.From(prefix, length)
	lo, hi := from/stripe, length/stripe
	if length%stripe > 0 {
		hi++
	}
	if from >= length {
		return from - from%stripe, 0
	}
	if p.split == PageRanges {
		mine, end := share(hi, uint64(p.n), uint64(p.cp))
		lo, hi = max(lo, mine), min(hi, end)
		lo = min(lo, hi)
	}
	return lo * stripe, int(hi - lo)
}

// Check returns an error unless the table has exactly the pages that Need requires.
func (p Pool) Check(side Side, t PageTable, prefix, length uint64) error {
	first, n := p.Need(prefix, length)
	stripe := p.Stripe()
	what := side.String() + " pages"
	if p.ID() != (PoolID{}) {
		what = fmt.Sprintf("%s of %v", what, p.ID())
	}
	if t.First%stripe != 0 {
		return fmt.Errorf("%s: first token is %d, want a multiple of the %d tokens of a page", what, t.First, stripe)
	}
	if len(t.Pages) != n || n > 0 && t.First != first {
		return fmt.Errorf("%s: got %d pages from token %d, want %d pages from token %d for tokens [%d,%d) in pages of %d",
			what, len(t.Pages), t.First, n, first, prefix, length, stripe)
	}
	return nil
}

// Pools returns the pools of a rank, in the order of PoolID.Compare. The instance may be incomplete, but must have
// this rank's shards.
func (i *Instance) Pools(r Rank) []Pool {
	var out []Pool
	e := i.engine(r)
	if e == nil {
		return nil
	}
	for n := range e.Shards {
		s := &e.Shards[n]
		c := i.Model.component(s.Component)
		if c == nil || c.Kind != Paged && c.Group == 0 {
			continue
		}
		at, found := slices.BinarySearchFunc(out, c.pool(), func(p Pool, id PoolID) int { return p.ID().Compare(id) })
		if !found {
			out = slices.Insert(out, at, Pool{Group: c.Group, Window: c.Window, PageTokens: s.PageTokens, Pages: s.fewest(), chunked: c.Chunked, split: i.splitOf(c), cp: r.CP, n: i.CP})
		}
		out[at].Pages = min(out[at].Pages, s.fewest())
	}
	return out
}

// splitOf returns how the CP ranks share the rows of a component.
func (i *Instance) splitOf(c *Component) Split {
	if c.Unsplit || c.Kind == Slot {
		return Copies
	}
	return i.Split
}

// allPools returns the Pools of each engine, in roster order.
func (i *Instance) allPools() [][]Pool {
	all := make([][]Pool, len(i.Engines))
	for n := range i.Engines {
		all[n] = i.Pools(i.Engines[n].Rank)
	}
	return all
}

// Pool returns the rank's pool of group 0 for the given window, or false if the rank has no such pool.
func (i *Instance) Pool(r Rank, window uint64) (Pool, bool) {
	for _, p := range i.Pools(r) {
		if p.ID() == (PoolID{Window: window}) {
			return p, true
		}
	}
	return Pool{}, false
}

// Slots returns a rank's slot count: the minimum over the tensors of its Slot components of group 0. The
// second result reports whether the rank holds such components, in which case each request needs
// a Placement.Slot.
func (i *Instance) Slots(r Rank) (slots uint32, has bool) {
	e := i.engine(r)
	if e == nil {
		return 0, false
	}
	for n := range e.Shards {
		s := &e.Shards[n]
		if c := i.Model.component(s.Component); c == nil || c.Kind != Slot || c.Group > 0 {
			continue
		}
		if !has || s.fewest() < slots {
			slots, has = s.fewest(), true
		}
	}
	return slots, has
}

// engine returns the engine with rank r, or nil if there is none.
func (i *Instance) engine(r Rank) *Engine {
	n, ok := i.index(r) // the rank's index if the instance is complete
	if !ok || n >= len(i.Engines) || i.Engines[n].Rank != r {
		n = slices.IndexFunc(i.Engines, func(e Engine) bool { return e.Rank == r })
	}
	if n < 0 {
		return nil
	}
	return &i.Engines[n]
}

// fewest returns the smallest page count among the shard's layers.
func (s *Shard) fewest() uint32 {
	if len(s.Layers) == 0 {
		return 0
	}
	pages := s.Layers[0].Pages
	for _, l := range s.Layers {
		pages = min(pages, l.Pages)
	}
	return pages
}
