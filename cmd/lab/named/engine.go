// Package named stands in for a server that allocates its own pages, as SGLang and vLLM do. It makes the
// calls of the engine socket, without the socket, so it also runs in virtual time.
//
// Its rooms have the methods of node.Send and node.Receive. The demo and the fault tests thus run the
// same code with either kind of engine.
package named

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/node/socket"
)

// attemptShift puts a request's attempt above its room number, because a retry needs a number of its own.
const attemptShift = 48

// Engine is one rank of such a server. It keeps each request's value in the metadata rows of its layout,
// which the node never sees.
type Engine struct {
	// Locate, unless nil, returns the addresses that requests give instead of a prefill instance's name, as SGLang's do.
	// Set it before the first request.
	Locate func(instance string) (address, contact string)

	// Edit, unless nil, may change each Open and Receive, as to give it a plug-in's limits. Set it before the first request.
	Edit func(engine.Call) engine.Call

	node     *node.Node
	attached socket.Engine
	role     messages.Role
	meta     kv.MetaRows
	memory   []*node.Memory
	wait     time.Duration // for requests without a limit
	copier   *copier       // nil if the node maps the cache

	mu      sync.Mutex
	pools   *engine.Pools
	changed chan struct{} // closed and replaced when pages become free or the engine is detached
	rooms   map[engine.Handle]*Room
	last    engine.Handle
	gone    bool
}

// Attach attaches a rank. c needs its Instance, Layout and Memory. Of c.Limits only Wait applies; the
// others are the node's SocketLimits. Of c.OwnPages only Addresses applies.
//
// Unless r is zero, the node cannot reach the cache, as on a GPU.
func Attach(ctx context.Context, n *node.Node, role messages.Role, c node.EngineConfig, r Ring) (*Engine, error) {
	limits, err := c.Limits.Resolve()
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(c.Layout.Engines, func(e kv.Engine) bool { return e.Rank == c.Rank })
	if i < 0 {
		return nil, fmt.Errorf("rank: the layout has no %s", c.Rank)
	}
	layout, own := *c.Layout, c.Layout.Engines[i]
	e := &Engine{
		node: n, role: role, meta: own.Meta, memory: c.Memory, wait: limits.Wait,
		pools: engine.NewPools(c.Layout, c.Rank, own.Meta.Rows), changed: make(chan struct{}), rooms: map[engine.Handle]*Room{},
	}
	own.Meta = kv.MetaRows{}
	layout.Engines = []kv.Engine{own}
	a := &socket.Attachment{Role: role, Instance: c.Instance, Rank: c.Rank, Layout: &layout, Memory: c.Memory, ValueBytes: len(e.value(0))}
	if c.OwnPages != nil {
		a.Addresses = c.OwnPages.Addresses
	}
	notify := e.notify
	if r != (Ring{}) {
		// It is stopped, because the first Map comes before e.attached is set.
		e.copier = &copier{engine: e, ring: r.Memory, slotBytes: r.SlotBytes, gpu: r.GPU, stopped: true, outboxes: map[uint64]*node.Memory{}}
		a.Memory, a.SlotBytes, notify = []*node.Memory{r.Memory}, r.SlotBytes, e.copier.put
	}
	if r.GPU != nil {
		a.Links, a.HostOutbox = r.GPU.Links, r.GPU.HostOutbox
	}
	if r.Probe != nil {
		e.memory, layout.Engines[0].RegionBytes = append(slices.Clip(c.Memory), r.Probe), append(slices.Clip(own.RegionBytes), r.Probe.Len())
		if a.Memory, err = export(e.memory); err != nil {
			return nil, err
		}
		a.Memory = append(a.Memory, r.Memory)
	}
	e.attached, err = socket.HostOf(n).Attach(ctx, a, notify)
	if err != nil {
		return nil, err
	}
	if e.copier != nil {
		e.Stop(false)
	}
	if r.GPU != nil {
		go func() {
			<-n.Done()
			e.copier.unmapAll()
		}()
	}
	return e, nil
}

// ID returns the engine's identity in the cluster.
func (e *Engine) ID() messages.Engine { return e.attached.ID() }

// Alive gives the node a sign of life.
func (e *Engine) Alive() { e.attached.Send(engine.Alive{}) }

// Call passes a call through Edit to the node.
func (e *Engine) Call(c engine.Call) {
	if e.Edit != nil {
		c = e.Edit(c)
	}
	e.attached.Send(c)
}

// Open waits for pages, and opens this engine's side of a room. Prefill ignores the fields that only decode needs.
func (e *Engine) Open(ctx context.Context, q node.ReceiveRequest) (*Room, error) {
	limit := cmp.Or(q.Wait, e.wait)
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("room %d: waited %v for pages", q.Room, limit))
	defer cancel()
	if e.role == messages.Role_ROLE_PREFILL {
		q.Prefix = 0
	}
	number, from := q.Room|uint64(q.Attempt)<<attemptShift, engine.Prefill{Instance: q.Prefill, DP: q.PrefillDP}
	if e.Locate != nil {
		from.Instance = ""
		from.Address, from.Contact = e.Locate(q.Prefill)
	}
	r, err := e.allocate(ctx, q.Prefix, q.Length)
	switch {
	case err != nil:
		e.attached.Send(engine.Abort{Room: number, Prefill: from, Reason: err.Error()})
	case e.role == messages.Role_ROLE_PREFILL:
		e.Call(engine.Open{Handle: r.handle, Room: number, Length: q.Length, Limit: limit})
	default:
		e.Call(engine.Receive{
			Handle: r.handle, Room: number, Prefill: from, Prefix: q.Prefix, Length: q.Length, Pages: r.at.Tables, Slot: r.at.Slot, Limit: limit,
		})
	}
	return r, err
}

func (e *Engine) allocate(ctx context.Context, prefix, length uint64) (*Room, error) {
	for {
		r, changed, err := e.tryAllocate(prefix, length)
		if r != nil || err != nil {
			return r, err
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-e.node.Done():
			return nil, e.node.Err()
		}
	}
}

func (e *Engine) tryAllocate(prefix, length uint64) (*Room, <-chan struct{}, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.gone {
		return nil, nil, node.ErrDetached
	}
	at, ok := e.pools.Take(prefix, length)
	if !ok {
		return nil, e.changed, nil
	}
	e.last++
	r := &Room{engine: e, handle: e.last, at: at, length: length, ended: make(chan struct{})}
	e.rooms[r.handle] = r
	return r, nil, nil
}

func (e *Engine) value(row uint32) []byte {
	return e.memory[e.meta.Region].Bytes()[e.meta.Offset+uint64(row)*e.meta.RowBytes:][engine.MetaHeader:e.meta.RowBytes]
}

func (e *Engine) notify(notice engine.Notice) {
	e.mu.Lock()
	defer e.mu.Unlock()
	switch n := notice.(type) {
	case engine.Complete:
		r := e.rooms[n.Handle]
		copy(e.value(r.at.MetaRow), n.Value)
		r.end(node.Result{Complete: true, Bytes: n.Bytes, Copies: n.Copies})
		r.quiet = true
		e.settle(r)
	case engine.Failed:
		e.rooms[n.Handle].fail(n.Cause)
	case engine.Quiet:
		e.rooms[n.Handle].quiet = true
		e.settle(e.rooms[n.Handle])
	case engine.Broken: // the pages of open rooms never return
		e.gone = true
		for _, r := range e.rooms {
			r.fail(messages.NewCause(messages.CauseKind_CAUSE_DETACHED, n.Why, ""))
		}
		e.wake()
	}
}

// settle frees a room's pages once neither the caller nor the node uses them.
func (e *Engine) settle(r *Room) {
	if r.quiet && r.freed && e.rooms[r.handle] != nil {
		delete(e.rooms, r.handle)
		e.pools.Give(r.at)
		e.wake()
	}
}

func (e *Engine) wake() {
	close(e.changed)
	e.changed = make(chan struct{})
}

// Holding returns what the node holds for the engine. A page counts as free only if the allocator agrees.
func (e *Engine) Holding(ctx context.Context) (node.Holding, error) {
	h, err := e.attached.(interface {
		Holding(context.Context) (node.Holding, error)
	}).Holding(ctx)
	e.mu.Lock()
	defer e.mu.Unlock()
	free, _ := e.pools.Pages()
	h.PagesFree = min(h.PagesFree, free)
	return h, err
}

// Detach ends the engine's rooms, and waits until no transfer can access its memory.
func (e *Engine) Detach(ctx context.Context) error {
	quiet := make(chan struct{})
	e.attached.Detach("the engine ends", func() {
		if e.copier != nil {
			e.copier.unmapAll()
		}
		e.afterOrders(func() { close(quiet) })
	})
	select {
	case <-quiet:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-e.node.Done():
		return e.node.Err()
	}
}
