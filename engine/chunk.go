package engine

import (
	"cmp"
	"fmt"
	"slices"

	"kvferry/kv"
	"kvferry/transfer"
)

// sendChunk gives a checked chunk to the request's room.
func (m *Machine) sendChunk(q *request, c transfer.Chunk) {
	q.chunked, q.tokens = true, c.From
	q.times.FirstChunk = cmp.Or(q.times.FirstChunk, m.now)
	if c.Layers == 0 {
		q.tokens = c.To
	}
	if c.Last && c.Layers == 0 {
		q.computed = m.now
		if m.unasked(q) {
			m.wakeBy(m.now.Add(m.config.Limits.StallAfter))
		}
		m.wakeBy(m.leaseEnd(q))
	}
	m.deliver(q.room, c)
}

// onNamedChunk checks a chunk of a naming engine, adds the chunk's pages to the request, and gives the
// chunk to the request's room.
func (n *naming) onNamedChunk(q *request, c Chunk) error {
	switch {
	case c.Tokens < q.tokens:
		return fmt.Errorf("the previous chunk already ended at token %d", q.tokens)
	case c.Tokens > q.prompt.Length:
		return fmt.Errorf("the prompt has %d tokens", q.prompt.Length)
	case c.Last && c.Tokens != q.prompt.Length:
		return fmt.Errorf("it is the last, and the prompt has %d tokens", q.prompt.Length)
	case n.m.config.Naming.Layers > 0 && c.Layers >= n.m.config.Naming.Layers:
		return fmt.Errorf("layers is %d: want 0 for all layers, or a count below %d", c.Layers, n.m.config.Naming.Layers)
	case c.Last && c.Layers == 0 && len(c.Value) != n.m.config.Naming.ValueBytes:
		return fmt.Errorf("the value has %d bytes, want exactly the %d of value_bytes at attach", len(c.Value), n.m.config.Naming.ValueBytes)
	}
	for _, t := range c.Pages {
		if err := n.extend(q, t); err != nil {
			return err
		}
	}
	from := q.tokens
	if first := n.firstNamed(q); !q.chunked && first > 0 {
		// The engine names no pages for the start of the prompt, so the first chunk skips those tokens.
		// Decode must already have the skipped tokens, or the room fails.
		from = min(first, c.Tokens)
	}
	if c.Tokens > from || c.Last { // otherwise the chunk only names pages
		n.m.sendChunk(q, transfer.Chunk{
			From: from, To: c.Tokens, Layers: c.Layers, Source: kv.Placement{Tables: slices.Clone(q.at.Tables), Slot: c.Slot},
			Last: c.Last, WindowsLast: true, Value: c.Value,
		})
	}
	return nil
}

// firstNamed returns the token before which the engine has left out pages of a pool that keeps all tokens, or 0.
func (n *naming) firstNamed(q *request) (first uint64) {
	for _, pool := range n.pages.pools {
		if named := q.at.In(pool.ID()).First; pool.Window == 0 && named > shareStart(pool, q) {
			first = max(first, named)
		}
	}
	return first
}

// shareStart returns the first token of a request that this engine has in a pool. It is not 0 if CP ranks
// divide the request's pages.
func shareStart(pool kv.Pool, q *request) uint64 {
	first, _ := pool.Need(0, q.prompt.Length)
	return first
}

// extend adds pages to the pages of earlier chunks. It only appends, because the room still reads the
// earlier entries.
func (n *naming) extend(q *request, t kv.PoolTable) error {
	at := n.pages.at(t.ID())
	if at < 0 {
		return fmt.Errorf("got %d pages of %v, and the engine has no such component", len(t.Pages), t.ID())
	}
	if len(t.Pages) == 0 {
		return nil
	}
	pool := n.pages.pools[at]
	stripe := pool.Stripe()
	if t.First%stripe != 0 {
		return fmt.Errorf("pages%s begin with token %d, want a multiple of the %d tokens of a page", poolText(t.ID()), t.First, stripe)
	}
	if top := slices.Max(t.Pages); top >= pool.Pages {
		return fmt.Errorf("page%s is %d, want less than the pool's %d pages", poolText(t.ID()), top, pool.Pages)
	}
	i := slices.IndexFunc(q.at.Tables, func(o kv.PoolTable) bool { return o.ID() == t.ID() })
	if i < 0 {
		if pool.Window == 0 && q.chunked && t.First > max(q.tokens, shareStart(pool, q)) {
			return fmt.Errorf("pages begin with token %d, want at most %d, where the chunk before ended", t.First, q.tokens)
		}
		t.Pages = slices.Clone(t.Pages)
		i, _ = slices.BinarySearchFunc(q.at.Tables, t.ID(), func(o kv.PoolTable, id kv.PoolID) int { return o.ID().Compare(id) })
		q.at.Tables = slices.Insert(q.at.Tables, i, t)
		return nil
	}
	have := &q.at.Tables[i]
	end := have.First + uint64(len(have.Pages))*stripe
	if t.First < have.First || t.First > end {
		return fmt.Errorf("pages%s begin with token %d, want %d, where those before ended", poolText(t.ID()), t.First, end)
	}
	again := have.Pages[(t.First-have.First)/stripe:]
	repeated := min(len(again), len(t.Pages))
	for k := range repeated {
		if again[k] != t.Pages[k] {
			return fmt.Errorf("page%s for token %d is %d, but an earlier chunk named page %d", poolText(t.ID()), t.First+uint64(k)*stripe, t.Pages[k], again[k])
		}
	}
	have.Pages = append(have.Pages, t.Pages[repeated:]...)
	return nil
}
