package kv

import (
	"cmp"
	"fmt"
	"slices"
)

// Pool is the part of an engine's memory that holds the pages of all components with the same
// window. Components of a pool share their page numbers.
type Pool struct {
	Window     uint64 // in tokens; 0 means that the components keep all tokens
	PageTokens uint32 // this engine's page size, in tokens
	Pages      uint32 // the smallest page count among the pool's tensors

	split Split
	cp, n int // this engine's CP rank, and the number of CP ranks
}

// Stripe returns the distance, in tokens of the request, between the starts of this engine's
// successive pages. The distance is PageTokens. If the CP ranks interleave their rows (see InTurns),
// the distance is PageTokens times the CP size.
func (p Pool) Stripe() uint64 {
	if p.split.Turn() > 0 {
		return uint64(p.PageTokens) * uint64(p.n)
	}
	return uint64(p.PageTokens)
}

// From returns the first token that the pool must keep when the tokens [prefix, length) are
// requested. Without a window, the result is `prefix`. With a window, the result is max(prefix,
// length - window), rounded down to the start of a page. An empty range always gives `prefix`.
func (p Pool) From(prefix, length uint64) uint64 {
	if p.Window == 0 || prefix >= length {
		return prefix
	}
	from := max(prefix, length-min(length, p.Window))
	return from - from%p.Stripe()
}

// Need returns the range of pages that hold this engine's part of the tokens [prefix, length). The
// result `first` is the value for PageTable.First, and n is the number of pages. For a prefill
// engine, pass a prefix of 0. If prefix == length, n is 0.
func (p Pool) Need(prefix, length uint64) (first uint64, n int) {
	stripe := p.Stripe()
	from := p.From(prefix, length)
	lo, hi := from/stripe, length/stripe
	if length%stripe > 0 {
		hi++
	}
	if prefix >= length {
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
	if p.Window > 0 {
		what = fmt.Sprintf("%s of window %d", what, p.Window)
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

// Pools returns the pools of a rank, sorted by window. The instance may be incomplete, but must have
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
		if c == nil || c.Kind != Paged {
			continue
		}
		at, found := slices.BinarySearchFunc(out, c.Window, func(p Pool, w uint64) int { return cmp.Compare(p.Window, w) })
		if !found {
			out = slices.Insert(out, at, Pool{Window: c.Window, PageTokens: s.PageTokens, Pages: s.fewest(), split: i.Split, cp: r.CP, n: i.CP})
		}
		out[at].Pages = min(out[at].Pages, s.fewest())
	}
	return out
}

// allPools returns the Pools of each engine, in roster order.
func (i *Instance) allPools() [][]Pool {
	all := make([][]Pool, len(i.Engines))
	for n := range i.Engines {
		all[n] = i.Pools(i.Engines[n].Rank)
	}
	return all
}

// Pool returns the rank's pool for the given window, or false if the rank has no such pool.
func (i *Instance) Pool(r Rank, window uint64) (Pool, bool) {
	for _, p := range i.Pools(r) {
		if p.Window == window {
			return p, true
		}
	}
	return Pool{}, false
}

// Slots returns a rank's slot count: the minimum over the tensors of its Slot components. The
// second result reports whether the rank holds Slot components, in which case each request needs
// a slot.
func (i *Instance) Slots(r Rank) (slots uint32, has bool) {
	e := i.engine(r)
	if e == nil {
		return 0, false
	}
	for n := range e.Shards {
		s := &e.Shards[n]
		if c := i.Model.component(s.Component); c == nil || c.Kind != Slot {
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
