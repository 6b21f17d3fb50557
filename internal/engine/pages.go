package engine

import (
	"fmt"
	"math"
	"slices"

	"kvferry/kv"
)

// pages tracks which request may write each page of a naming decode engine. Each pool numbers its own
// pages. A pool is identified by its window: the size of its sliding attention window in tokens, or 0 if
// the pool keeps all tokens.
//
// Invariant: a page has at most one owner.
type pages struct {
	pools []kv.Pool
	slots uint32     // 0 if the model has no state
	owner [][]Handle // indexed by pool and page, with the slots last; 0 means free; allocated on first use
}

// SlotsWindow is a special value of kv.PoolTable.Window. It marks a table that lists state slots instead
// of pages.
const SlotsWindow = math.MaxUint64

// Holds returns the pages and the slot that the room of a call may write, in the form of Held.Pages.
// pools and slots describe the engine.
func Holds(pools []kv.Pool, slots uint32, q Receive) ([]kv.PoolTable, error) {
	_, holds, err := (&pages{pools: pools, slots: slots}).holds(q)
	return holds, err
}

// holds returns the pages that the room of a call needs, and the same list with the slot added.
func (p *pages) holds(q Receive) (tables, all []kv.PoolTable, err error) {
	if q.Prefix > q.Length {
		return nil, nil, fmt.Errorf("prefix is %d, want at most the length %d", q.Prefix, q.Length)
	}
	if tables, err = p.trim(q.Pages, q.Prefix, q.Length); err != nil || p.slots == 0 {
		return tables, tables, err
	}
	if q.Slot >= p.slots {
		return nil, nil, fmt.Errorf("slot is %d, want less than the engine's %d slots", q.Slot, p.slots)
	}
	return tables, append(slices.Clone(tables), kv.PoolTable{Window: SlotsWindow, PageTable: kv.PageTable{Pages: []uint32{q.Slot}}}), nil
}

// at returns the index of a window in p.owner, or -1.
func (p *pages) at(window uint64) int {
	if window == SlotsWindow {
		return len(p.pools)
	}
	return slices.IndexFunc(p.pools, func(q kv.Pool) bool { return q.Window == window })
}

// size returns the number of pages or slots at an index of p.owner.
func (p *pages) size(at int) uint32 {
	if at == len(p.pools) {
		return p.slots
	}
	return p.pools[at].Pages
}

// trim cuts tables down to the pages for the tokens [prefix, length). It returns an error if a page is
// missing or out of range.
func (p *pages) trim(tables []kv.PoolTable, prefix, length uint64) ([]kv.PoolTable, error) {
	for _, t := range tables {
		if p.at(t.Window) < 0 {
			return nil, fmt.Errorf("pages: got %d of window %d, and the engine has no component with that window", len(t.Pages), t.Window)
		}
	}
	var out []kv.PoolTable
	for i := range p.pools {
		pool := &p.pools[i]
		first, n := pool.Need(prefix, length)
		if n == 0 {
			continue
		}
		k := slices.IndexFunc(tables, func(t kv.PoolTable) bool { return t.Window == pool.Window })
		if k < 0 {
			return nil, fmt.Errorf("pages%s: got none, want %d from token %d", windowText(pool.Window), n, first)
		}
		t := tables[k]
		stripe := pool.Stripe()
		if t.First%stripe != 0 {
			return nil, fmt.Errorf("pages%s: the first begins with token %d, want a multiple of the %d tokens of a page", windowText(pool.Window), t.First, stripe)
		}
		if t.First > first || uint64(len(t.Pages)) < (first-t.First)/stripe+uint64(n) {
			return nil, fmt.Errorf("pages%s: got %d from token %d, want %d from token %d, for tokens %d to %d in pages of %d",
				windowText(pool.Window), len(t.Pages), t.First, n, first, prefix, length, stripe)
		}
		skip := (first - t.First) / stripe
		list := t.Pages[skip : skip+uint64(n)]
		if top := slices.Max(list); top >= pool.Pages {
			return nil, fmt.Errorf("pages%s: got page %d, want less than the pool's %d pages", windowText(pool.Window), top, pool.Pages)
		}
		out = append(out, kv.PoolTable{Window: pool.Window, PageTable: kv.PageTable{First: first, Pages: list}})
	}
	return out, nil
}

func windowText(w uint64) string {
	if w == 0 {
		return ""
	}
	return fmt.Sprintf(" of window %d", w)
}

// taken describes a page that already has an owner.
type taken struct {
	window uint64
	page   uint32
	by     Handle
}

func (t *taken) String() string {
	if t.window == SlotsWindow {
		return fmt.Sprintf("slot %d", t.page)
	}
	return fmt.Sprintf("page %d%s", t.page, windowText(t.window))
}

// take makes a request the owner of all the pages. On a conflict it takes no page and returns the
// conflict. A page that is listed twice conflicts with itself. The page numbers must be in range.
func (p *pages) take(h Handle, tables []kv.PoolTable) *taken {
	if p.owner == nil {
		p.owner = make([][]Handle, len(p.pools)+1)
	}
	for i, t := range tables {
		at := p.at(t.Window)
		if p.owner[at] == nil {
			p.owner[at] = make([]Handle, p.size(at))
		}
		owner := p.owner[at]
		for k, page := range t.Pages {
			if by := owner[page]; by != 0 {
				p.give(tables[:i])
				p.give([]kv.PoolTable{{Window: t.Window, PageTable: kv.PageTable{Pages: t.Pages[:k]}}})
				return &taken{t.Window, page, by}
			}
			owner[page] = h
		}
	}
	return nil
}

// give frees pages.
func (p *pages) give(tables []kv.PoolTable) {
	for _, t := range tables {
		owner := p.owner[p.at(t.Window)]
		for _, page := range t.Pages {
			owner[page] = 0
		}
	}
}

// held returns how many pages and how many slots have an owner.
func (p *pages) held() (pages, slots uint32) {
	for at, pool := range p.owner {
		for _, h := range pool {
			if h != 0 && at == len(p.pools) {
				slots++
			} else if h != 0 {
				pages++
			}
		}
	}
	return pages, slots
}
