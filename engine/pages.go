package engine

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"kvferry/kv"
)

// pages tracks which request may write each page of a naming decode engine. Each pool numbers its own
// pages, except that groups which share their memory have one numbering.
//
// Invariant: a page has at most one owner.
type pages struct {
	pools  []kv.Pool
	slots  uint32            // of group 0; 0 if that has no state
	shared map[uint32]uint32 // see kv.Instance.SharedGroups
	owner  [][]Handle        // indexed by space and page; 0 means free; allocated on first use
}

func pagesOf(layout *kv.Instance, r kv.Rank) pages {
	slots, _ := layout.Slots(r)
	return pages{pools: layout.Pools(r), slots: slots, shared: layout.SharedGroups(r)}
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

// at returns the index of a pool in p.pools, or -1.
func (p *pages) at(id kv.PoolID) int {
	return slices.IndexFunc(p.pools, func(q kv.Pool) bool { return q.ID() == id })
}

// space returns the index in p.owner of a pool's numbering. The slots of group 0 come last.
func (p *pages) space(id kv.PoolID) int {
	if id.Window == SlotsWindow {
		return len(p.pools)
	}
	id.Group = cmp.Or(p.shared[id.Group], id.Group)
	return p.at(id)
}

// size returns the number of pages or slots in a space. It is 0 for a pool that uses the space of another.
func (p *pages) size(space int) (n uint32) {
	if space == len(p.pools) {
		return p.slots
	}
	for _, pool := range p.pools {
		if p.space(pool.ID()) == space {
			n = max(n, pool.Pages)
		}
	}
	return n
}

// total returns the number of pages in all pools. A shared page counts once.
func (p *pages) total() (n uint32) {
	for space := range p.pools {
		n += p.size(space)
	}
	return n
}

// trim cuts tables down to the pages for the tokens [prefix, length). It returns an error if a page is
// missing or out of range.
func (p *pages) trim(tables []kv.PoolTable, prefix, length uint64) ([]kv.PoolTable, error) {
	for _, t := range tables {
		if p.at(t.ID()) < 0 {
			return nil, fmt.Errorf("pages: got %d of %v, and the engine has no such component", len(t.Pages), t.ID())
		}
	}
	var out []kv.PoolTable
	for i := range p.pools {
		pool := &p.pools[i]
		first, n := pool.Need(prefix, length)
		if n == 0 {
			continue
		}
		k := slices.IndexFunc(tables, func(t kv.PoolTable) bool { return t.ID() == pool.ID() })
		if k < 0 {
			return nil, fmt.Errorf("pages%s: got none, want %d from token %d", poolText(pool.ID()), n, first)
		}
		t := tables[k]
		stripe := pool.Stripe()
		if t.First%stripe != 0 {
			return nil, fmt.Errorf("pages%s: the first begins with token %d, want a multiple of the %d tokens of a page", poolText(pool.ID()), t.First, stripe)
		}
		if t.First > first || uint64(len(t.Pages)) < (first-t.First)/stripe+uint64(n) {
			return nil, fmt.Errorf("pages%s: got %d from token %d, want %d from token %d, for tokens %d to %d in pages of %d",
				poolText(pool.ID()), len(t.Pages), t.First, n, first, prefix, length, stripe)
		}
		skip := (first - t.First) / stripe
		list := t.Pages[skip : skip+uint64(n)]
		if top := slices.Max(list); top >= pool.Pages {
			return nil, fmt.Errorf("pages%s: got page %d, want less than the pool's %d pages", poolText(pool.ID()), top, pool.Pages)
		}
		out = append(out, pool.ID().Table(kv.PageTable{First: first, Pages: list}))
	}
	return out, nil
}

// poolText names a pool after the word "pages". The pool that most models have alone needs no name.
func poolText(id kv.PoolID) string {
	if id == (kv.PoolID{}) {
		return ""
	}
	return " of " + id.String()
}

// taken describes a page that already has an owner.
type taken struct {
	pool kv.PoolID
	page uint32
	by   Handle
}

func (t *taken) String() string {
	if t.pool.Window == SlotsWindow {
		return fmt.Sprintf("slot %d", t.page)
	}
	return fmt.Sprintf("page %d%s", t.page, poolText(t.pool))
}

// take makes a request the owner of all the pages. On a conflict it takes no page and returns the
// conflict. A page that is listed twice conflicts with itself. The page numbers must be in range.
func (p *pages) take(h Handle, tables []kv.PoolTable) *taken {
	if p.owner == nil {
		p.owner = make([][]Handle, len(p.pools)+1)
	}
	for i, t := range tables {
		at := p.space(t.ID())
		if p.owner[at] == nil {
			p.owner[at] = make([]Handle, p.size(at))
		}
		owner := p.owner[at]
		for k, page := range t.Pages {
			if by := owner[page]; by != 0 {
				p.give(tables[:i])
				p.give([]kv.PoolTable{t.ID().Table(kv.PageTable{Pages: t.Pages[:k]})})
				return &taken{t.ID(), page, by}
			}
			owner[page] = h
		}
	}
	return nil
}

// give frees pages.
func (p *pages) give(tables []kv.PoolTable) {
	for _, t := range tables {
		owner := p.owner[p.space(t.ID())]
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
