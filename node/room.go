package node

import (
	"context"
	"sync"
	"time"

	"kvferry/actors"
	decide "kvferry/internal/engine"
	"kvferry/internal/tracing"
	"kvferry/kv"
	"kvferry/messages"
)

// room implements the methods that Send and Receive share.
type room struct {
	engine *engine
	id     messages.RoomID
	handle actors.Handle
	opened *actors.Opened
	since  time.Time
	ended  chan struct{} // closed once end is set
	end    *actors.Ended

	once   sync.Once // Wait may be called by several goroutines
	result Result
}

// room returns an unopened room with a new handle.
func (e *engine) room(id uint64, attempt uint32) room {
	return room{
		engine: e, id: messages.RoomID{Room: id, Attempt: attempt},
		handle: actors.Handle(e.node.env.NextID()), ended: make(chan struct{}),
	}
}

// Place returns the room's location in the engine's memory: its pages in each pool, its slot and its
// metadata row. KVFerry reserves the first actors.MetaHeader bytes of that row.
func (r *room) Place() kv.Placement { return r.opened.At }

// Pages returns the room's pages for components without a sliding window. For most models, these are
// all of the room's pages.
func (r *room) Pages() kv.PageTable { return r.opened.At.Table(0) }

// MetaRow returns the index of the room's metadata row.
func (r *room) MetaRow() uint32 { return r.opened.At.MetaRow }

// Abort asks the engine to cancel the room. The room may still complete; Wait returns the outcome.
func (r *room) Abort(reason string) {
	r.engine.send(&actors.AbortRoom{Room: r.id, Handle: r.handle, Reason: reason})
}

// Free declares that the caller no longer reads or writes the room's pages. Call it once for every
// opened room, whatever the outcome. The engine reuses the pages only when no transfer can access
// them. After a failure, that may be some time after Free.
func (r *room) Free() {
	r.engine.send(&actors.FreePages{Room: r.id, Handle: r.handle})
}

// Wait waits for the room to end and returns the result. Later calls return the same result. A
// failed room is reported in the Result; Wait returns an error only if ctx ends or the node stops.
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
			Complete: e.Outcome.GetComplete(), Excused: e.Excused, Kind: cause.GetKind(), Cause: causeText(cause),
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
// counts against q.Wait. If the engine refuses the room, the error is an *actors.RefusedError.
// The OpenTelemetry span in ctx, if any, becomes the parent of the room's span.
func (p *Prefill) Open(ctx context.Context, q SendRequest) (*Send, error) {
	s := &Send{p.room(q.Room, q.Attempt)}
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
// that time counts against q.Wait. If the engine refuses the room, the error is an
// *actors.RefusedError. The OpenTelemetry span in ctx, if any, becomes the parent of the room's span.
func (d *Decode) Receive(ctx context.Context, q ReceiveRequest) (*Receive, error) {
	r := &Receive{d.room(q.Room, q.Attempt)}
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
			func(e *actors.Ended) { r.end = e; close(r.ended) },
		)
	})
	if err != nil {
		r.Abort("the caller stopped waiting for pages")
		r.Free()
		return err
	}
	r.opened, r.since = a.opened, r.engine.node.env.Clock.Now()
	return a.err
}

// Chunk reports that tokens [0, to) are computed and may be sent. The last chunk must end at the
// length of the request. Write the state slot and the metadata row before reporting the last chunk.
// An invalid chunk fails the room.
func (s *Send) Chunk(to uint64) {
	s.engine.send(&actors.SendChunk{Room: s.id, Handle: s.handle, To: to, Whole: true})
}

// ChunkLayers reports that layers [0, layers) are computed for tokens [0, to), so that a chunk can
// be sent layer by layer. layers must be at least 1 and must increase with each call for the same
// chunk. Call Chunk when the last layer is computed.
func (s *Send) ChunkLayers(to uint64, layers int) {
	s.engine.send(&actors.SendChunk{Room: s.id, Handle: s.handle, To: to, Layers: layers})
}
