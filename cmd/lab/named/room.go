package named

import (
	"context"
	"fmt"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
)

// Room is one side of a request. See node.Send and node.Receive for its methods.
type Room struct {
	engine *Engine
	handle engine.Handle
	at     kv.Placement
	length uint64
	ended  chan struct{} // closed once result is set
	result node.Result

	quiet, freed bool // guarded by engine.mu
}

// Place returns the request's pages.
func (r *Room) Place() kv.Placement { return r.at }

// Chunk reports that tokens [0, to) are computed.
func (r *Room) Chunk(to uint64) { r.ChunkLayers(to, 0) }

// ChunkLayers reports that the first layers of tokens [0, to) are computed.
func (r *Room) ChunkLayers(to uint64, layers int) {
	c := engine.Chunk{Handle: r.handle, Tokens: to, Layers: layers, Pages: r.at.Tables, Slot: r.at.Slot, Last: to == r.length}
	if c.Last && layers == 0 {
		c.Value = string(r.engine.value(r.at.MetaRow))
	}
	r.engine.attached.Send(c)
}

// Abort gives up the request. The room may still complete.
func (r *Room) Abort(reason string) {
	r.engine.attached.Send(engine.Abort{Handle: r.handle, Reason: reason})
}

// Wait returns the room's result. The pages of a failed room may not be quiet yet.
func (r *Room) Wait(ctx context.Context) (node.Result, error) {
	var err error
	select {
	case <-r.ended:
	case <-ctx.Done():
		err = context.Cause(ctx)
	case <-r.engine.node.Done():
		err = r.engine.node.Err()
	}
	if r.hasEnded() {
		return r.result, nil
	}
	return node.Result{}, err
}

// Free returns the pages to the allocator as soon as they are quiet.
func (r *Room) Free() {
	r.engine.mu.Lock()
	defer r.engine.mu.Unlock()
	r.freed = true
	r.engine.settle(r)
}

func (r *Room) hasEnded() bool {
	select {
	case <-r.ended:
		return true
	default:
		return false
	}
}

func (r *Room) fail(c *messages.Cause) {
	r.end(node.Result{Kind: c.GetKind(), Code: c.GetCode(), Cause: fmt.Sprintf("%s (%s)", c.GetText(), c.GetOrigin())})
}

func (r *Room) end(result node.Result) {
	if !r.hasEnded() {
		r.result = result
		close(r.ended)
	}
}
