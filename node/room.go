package node

import (
	"context"
	"fmt"
	"sync"
	"time"

	"kvferry/actors"
	"kvferry/actors/observe/tracing"
	decide "kvferry/engine"
	"kvferry/messages"
)

// room implements the methods that Send and Receive share.
type room struct {
	engine *engine
	id     messages.RoomID
	handle actors.Handle
	cache  *Cache
	since  time.Time
	ended  chan struct{} // closed once end is set
	end    *actors.Ended
	quiet  chan struct{} // with OwnPages: closed when no transfer can access the pages

	once   sync.Once // Wait may be called by several goroutines
	result Result
}

// room returns an unopened room for tokens [from, to), with a new handle.
func (e *engine) room(id uint64, attempt uint32, from, to uint64) room {
	return room{
		engine: e, id: messages.RoomID{Room: id, Attempt: attempt},
		handle: actors.Handle(e.node.env.NextID()), ended: make(chan struct{}),
		cache: &Cache{storage: e.storage, from: from, to: to},
	}
}

func (r *room) onEnded(e *actors.Ended) {
	r.end = e
	close(r.ended)
}

// Cache returns the room's bytes. At decode, read them only when the room is complete.
func (r *room) Cache() *Cache { return r.cache }

// Place returns the room's location in the engine's memory: its pages in each pool, its slot and its
// metadata row. KVFerry reserves the first MetaHeader bytes of that row.
func (r *room) Place() Placement { return r.cache.at }

// Pages returns the room's pages for components without a sliding window. For most models, these are
// all of the room's pages.
func (r *room) Pages() PageTable { return r.cache.at.Table(0) }

// MetaRow returns the index of the room's metadata row.
func (r *room) MetaRow() uint32 { return r.cache.at.MetaRow }

// Abort asks the engine to cancel the room. The room may still complete; Wait returns the outcome.
func (r *room) Abort(reason string) {
	if r.engine.named != nil {
		r.engine.send(decide.Abort{Handle: r.handle, Reason: reason})
		return
	}
	r.engine.send(&actors.AbortRoom{Room: r.id, Handle: r.handle, Reason: reason})
}

// Free declares that the caller no longer reads or writes the room's pages. Call it once for every
// opened room, whatever the outcome. The engine reuses the pages only when no transfer can access
// them. After a failure, that may be some time after Free.
func (r *room) Free() {
	r.cache.freed.Store(true)
	r.engine.send(&actors.FreePages{Room: r.id, Handle: r.handle})
}

// Wait waits for the room to end and returns the result. Later calls return the same result. A
// failed room is reported by [Result.Err]; Wait returns an error only if ctx ends or the node stops.
func (r *room) Wait(ctx context.Context) (Result, error) {
	var err error
	select {
	case <-r.ended:
	case <-r.engine.gone:
	case <-ctx.Done():
		err = context.Cause(ctx)
	case <-r.engine.node.done:
		err = r.engine.node.Err()
	}
	select { // a result takes precedence over an error
	case <-r.ended:
		return r.resultOf(r.end), nil
	default:
	}
	if err != nil {
		return Result{}, err
	}
	cause := messages.NewCause(messages.CauseKind_CAUSE_DETACHED, "the engine's actor has stopped", r.engine.id.String())
	return r.resultOf(&actors.Ended{Outcome: &messages.Outcome{Cause: cause}}), nil
}

// resultOf returns the room's result, which the first call sets.
func (r *room) resultOf(e *actors.Ended) Result {
	r.once.Do(func() {
		cause := e.Outcome.GetCause()
		r.result = Result{
			Complete: e.Outcome.GetComplete(), Excused: e.Excused, Kind: cause.GetKind(), Code: cause.GetCode(), Cause: causeText(cause),
			Bytes: e.Bytes, Copies: e.Copies, Took: r.engine.node.env.Clock.Now().Sub(r.since),
		}
	})
	return r.result
}

// causeText formats a cause as "text (origin)".
func causeText(c *messages.Cause) string {
	if c == nil {
		return ""
	}
	text := c.Text
	if c.Origin != "" {
		text += " (" + c.Origin + ")"
	}
	return text
}

// Send is the prefill side of one room.
type Send struct{ room }

// Receive is the decode side of one room.
type Receive struct{ room }

// Open announces a room and allocates its source pages. If the pool is full, Open waits; that time
// counts against q.Wait. If the engine refuses the room, the error is a *[RefusedError].
// The OpenTelemetry span in ctx, if any, becomes the parent of the room's span.
func (p *Prefill) Open(ctx context.Context, q SendRequest) (*Send, error) {
	if err := p.checkPooled(q.Place, q.Hash); err != nil {
		return nil, err
	}
	s := &Send{p.room(q.Room, q.Attempt, 0, q.Tokens)}
	err := s.open(ctx, func(opened func(*actors.Opened, error), ended func(*actors.Ended)) any {
		return &actors.OpenSend{
			Room: s.id, Handle: s.handle, Tokens: q.Tokens, Wait: q.Wait, Opened: opened, Ended: ended, Label: labelOf(ctx, q.RequestID),
		}
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Receive requests a room and allocates its destination pages. If the pool is full, Receive waits;
// that time counts against q.Wait. If the engine refuses the room, the error is a
// *[RefusedError]. The OpenTelemetry span in ctx, if any, becomes the parent of the room's span.
func (d *Decode) Receive(ctx context.Context, q ReceiveRequest) (*Receive, error) {
	if err := d.checkPooled(q.Place, q.Hash); err != nil {
		return nil, err
	}
	r := &Receive{d.room(q.Room, q.Attempt, q.Prefix, q.Length)}
	err := r.open(ctx, func(opened func(*actors.Opened, error), ended func(*actors.Ended)) any {
		return &actors.OpenReceive{
			Room: r.id, Handle: r.handle, Prefill: q.Prefill, PrefillDP: q.PrefillDP, Prefix: q.Prefix, Length: q.Length, Wait: q.Wait,
			Opened: opened, Ended: ended, Label: labelOf(ctx, q.RequestID),
		}
	})
	if err != nil {
		return nil, err
	}
	return r, nil
}

// checkPooled returns an error unless both the engine and the request leave allocation to the node.
func (e *engine) checkPooled(at *Placement, hash string) error {
	switch {
	case e.named != nil:
		return errNamed
	case at != nil || hash != "":
		return errNotNamed
	}
	return nil
}

func labelOf(ctx context.Context, requestID string) decide.Label {
	return decide.NewLabel(requestID, tracing.Traceparent(ctx))
}

// open asks the engine to open the room. If ctx ends first, open aborts and frees the room so that
// it does not leak.
func (r *room) open(ctx context.Context, message func(opened func(*actors.Opened, error), ended func(*actors.Ended)) any) error {
	type answer struct {
		opened *actors.Opened
		err    error
	}
	a, err := askEngine(ctx, r.engine, func(reply func(answer)) any {
		return message(
			func(o *actors.Opened, err error) { reply(answer{o, err}) },
			r.onEnded,
		)
	})
	if err != nil {
		r.Abort("the caller stopped waiting for pages")
		r.Free()
		return err
	}
	if a.err == nil {
		r.cache.at, r.since = a.opened.At, r.engine.node.env.Clock.Now()
	}
	return a.err
}

// Chunk reports that tokens [0, to) are computed and may be sent. The last chunk must end at the
// length of the request. Write the state slot and the metadata row before reporting the last chunk.
// An invalid chunk fails the room.
func (s *Send) Chunk(to uint64) {
	if s.engine.named != nil {
		s.namedChunk(to, 0)
		return
	}
	s.engine.send(&actors.SendChunk{Room: s.id, Handle: s.handle, To: to, Whole: true})
}

// ChunkLayers reports that layers [0, layers) are computed for tokens [0, to), so that a chunk can
// be sent layer by layer. layers must be at least 1 and must increase with each call for the same
// chunk. Call Chunk when the last layer is computed.
func (s *Send) ChunkLayers(to uint64, layers int) {
	switch {
	case s.engine.named == nil:
		s.engine.send(&actors.SendChunk{Room: s.id, Handle: s.handle, To: to, Layers: layers})
	case layers < 1:
		s.Abort(fmt.Sprintf("chunk has %d computed layers, want at least 1", layers))
	default:
		s.namedChunk(to, layers)
	}
}
