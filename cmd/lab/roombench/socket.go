package roombench

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"

	"kvferry/cmd/lab/agent"
	"kvferry/cmd/lab/pattern"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/node/socket"
	"kvferry/node/socket/client"
)

// The instances of the two socket engines.
const socketPrefill, socketDecode = "socket-prefill", "socket-decode"

// socketRooms is how many rooms a socket engine has open at most.
var socketRooms = 1 + agent.Ahead(1)

// pageStep returns the distance between a socket room's pages. Large rooms are scattered, as inside the nodes.
func (b *Bench) pageStep() int {
	if b.large {
		return 2
	}
	return 1
}

// socketPages returns the size of a socket engine's pool.
func (b *Bench) socketPages() uint32 {
	_, n := kv.PagesFor(b.deployment.PageTokens, 0, b.tokens)
	return uint32(socketRooms * n * b.pageStep())
}

// socketEngine is an engine in this process that is attached to a node's engine socket.
type socketEngine struct {
	*client.Client
	role   string
	cache  *pattern.Cache
	free   chan kv.Placement // page sets that no room is using
	paired chan struct{}     // signaled when the two instances are paired

	mu     sync.Mutex
	handle engine.Handle // the last one used
	rooms  map[engine.Handle]*socketRoom
}

// dial attaches an engine to a node's engine socket. The engine has its own cache, with the same
// layout as the engine inside the node but without metadata rows.
func (b *Bench) dial(ctx context.Context, sockets, role string) (*socketEngine, error) {
	d := *b.deployment
	d.MetaRows, d.MetaRowBytes = 0, 0
	layout, reasons := d.Instance(b.socketPages())
	if len(reasons) > 0 {
		return nil, reasons[0]
	}
	cache, err := pattern.NewCache("socket-"+role, layout, kv.Rank{})
	if err != nil {
		return nil, err
	}
	e := &socketEngine{
		role: role, cache: cache, free: make(chan kv.Placement, socketRooms),
		paired: make(chan struct{}, 1), rooms: map[engine.Handle]*socketRoom{},
	}
	_, n := kv.PagesFor(d.PageTokens, 0, b.tokens)
	for set := range cap(e.free) {
		pages := make([]uint32, n)
		for i := range pages {
			pages[i] = uint32((set*n + i) * b.pageStep())
		}
		e.free <- kv.AllTokens(kv.PageTable{Pages: pages}, 0)
	}
	a := socket.Attachment{Software: "kvferry bench", Role: messages.Role_ROLE_PREFILL, Instance: socketPrefill, Layout: layout, Memory: cache.Memory}
	if role == agent.Decode {
		a.Role, a.Instance = messages.Role_ROLE_DECODE, socketDecode
	}
	e.Client, err = client.Dial(ctx, filepath.Join(sockets, role), client.Attach{Attachment: a, Tell: e.onMessage})
	return e, err
}

func (e *socketEngine) onMessage(m engine.Notice) {
	e.mu.Lock()
	defer e.mu.Unlock()
	end := func(h engine.Handle, complete bool) {
		e.rooms[h].result.Complete = complete
		close(e.rooms[h].ended)
		delete(e.rooms, h)
	}
	switch m := m.(type) {
	case engine.Pair:
		if m.Ready && m.Prefill == socketPrefill && m.Decode == socketDecode && len(e.paired) == 0 {
			e.paired <- struct{}{}
		}
	case engine.Failed:
		e.rooms[m.Handle].result.Cause = m.Cause.GetText()
	case engine.Complete:
		end(m.Handle, true)
	case engine.Quiet:
		end(m.Handle, false)
	}
}

// await waits for a signal. It fails if the connection or ctx ends first.
func (e *socketEngine) await(ctx context.Context, signal <-chan struct{}) error {
	select {
	case <-signal:
		return nil
	case <-e.Done():
		return fmt.Errorf("the node closed the connection: %w", e.Err())
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// open implements agent.Opener.
func (e *socketEngine) open(_ context.Context, q node.ReceiveRequest) (agent.Room, error) {
	r := &socketRoom{engine: e, at: <-e.free, ended: make(chan struct{})}
	e.mu.Lock()
	e.handle++
	r.handle, e.rooms[e.handle] = e.handle, r
	e.mu.Unlock()
	if e.role == agent.Prefill {
		return r, e.Send(engine.Open{Handle: r.handle, Room: q.Room, Length: q.Length, Limit: roundWait})
	}
	return r, e.Send(engine.Receive{
		Handle: r.handle, Room: q.Room, Prefill: engine.Prefill{Instance: q.Prefill, DP: -1}, Length: q.Length, Pages: r.at.Tables, Limit: roundWait,
	})
}

// socketRoom implements agent.Room. Chunk and Abort ignore write errors, because Wait reports
// a broken connection.
type socketRoom struct {
	engine *socketEngine
	handle engine.Handle
	at     kv.Placement
	ended  chan struct{}
	result node.Result // valid once ended is closed
}

func (r *socketRoom) Place() kv.Placement { return r.at }
func (r *socketRoom) Free()               { r.engine.free <- r.at }

func (r *socketRoom) Abort(reason string) {
	_ = r.engine.Send(engine.Abort{Handle: r.handle, Reason: reason})
}

func (r *socketRoom) Chunk(to uint64) {
	_ = r.engine.Send(engine.Chunk{Handle: r.handle, Tokens: to, Pages: r.at.Tables, Last: true})
}

func (r *socketRoom) Wait(ctx context.Context) (node.Result, error) {
	if err := r.engine.await(ctx, r.ended); err != nil {
		return node.Result{}, err
	}
	return r.result, nil
}
