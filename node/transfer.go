package node

import (
	"cmp"
	"context"
	"errors"
)

// Source is the cache of a request while prefill computes it. Chunk and ChunkLayers start sending before
// the computation ends; calling them is optional. Chunk, ChunkLayers and SetPlace must not run concurrently
// with each other. SetPlace must not run concurrently with the methods of Cache either.
type Source struct {
	*Cache
	room *Send
}

// Chunk reports that tokens [0, to) are computed. They must not change afterwards. The chunk that ends
// the request is sent only when the callback returns nil, so a room that needs this engine's data
// cannot complete if the callback fails. An invalid chunk fails the room.
func (s *Source) Chunk(to uint64) {
	if to != s.to {
		s.room.Chunk(to)
	}
}

// ChunkLayers reports that layers [0, layers) of tokens [0, to) are computed; see [Send.ChunkLayers].
func (s *Source) ChunkLayers(to uint64, layers int) { s.room.ChunkLayers(to, layers) }

// Transfer runs the prefill side of a room. It opens the room, calls compute to fill the cache, sends
// the cache and waits for the outcome. It returns a nil error only if the room is complete.
//
// If compute fails or panics, or ctx ends, Transfer aborts the room and passes that error or panic on.
// If the room fails first, the context of compute ends, and Transfer returns the room's error. The pages
// are freed in every case. With [OwnPages], compute may be nil if the pages are already filled.
//
// Without OwnPages, the ranks of an instance must open their rooms in the same order, and concurrent calls
// of Transfer keep no order. The ranks could fill their pools with different requests, which then wait
// until they expire. So with several ranks, call [Prefill.Open] from one goroutine for each rank.
func (p *Prefill) Transfer(ctx context.Context, q SendRequest, compute func(context.Context, *Source) error) (_ Result, err error) {
	if compute == nil && p.named == nil {
		return Result{}, invalid("compute: got nil, want a function that fills the pages")
	}
	if err := p.enter(); err != nil {
		return Result{}, err
	}
	defer p.storage.unpin()
	open := p.Open
	if p.named != nil {
		open = p.openNamed
	}
	s, err := open(ctx, q)
	if err != nil {
		return Result{}, err
	}
	reason := "the prefill callback did not return"
	defer func() { s.finish(reason, &err) }()
	clear(s.cache.Meta()) // the row may hold the bytes of an earlier request

	computing, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		if _, err := s.outcome(computing); err != nil {
			s.abortIfEnded(ctx) // decode need not wait until compute returns
			cancel(err)
		}
	}()
	if compute != nil && ctx.Err() == nil {
		err = compute(computing, &Source{s.cache, s})
	}
	// After a cancellation the cache may be incomplete even if compute returns nil. Check both contexts,
	// because a cancellation of ctx can take a moment to reach the derived context.
	switch stopped := cmp.Or(ctx.Err(), computing.Err()); {
	case stopped != nil && (err == nil || errors.Is(err, stopped) || errors.Is(err, context.Cause(computing))):
	case err != nil:
		reason = "prefill failed: " + err.Error()
		return Result{}, err
	default:
		s.Chunk(q.Tokens)
	}
	reason = contextEnded
	result, roomErr := s.outcome(ctx)
	// If no receiver needs this engine's data, the room can complete even though compute returned an error.
	return result, cmp.Or(roomErr, err)
}

// Transfer runs the decode side of a room. It opens the room and waits for the cache. If the room is
// complete, it calls use and returns that function's error. If the room fails, Transfer returns the room's
// error. If ctx ends first, Transfer aborts the room.
//
// The pages are freed when Transfer returns or use panics, so generate the request's tokens inside use.
// With [OwnPages], the pages remain the caller's. use may be nil.
//
// Without OwnPages, the ranks of an instance must open their rooms in the same order, and concurrent calls
// of Transfer keep no order. The ranks could fill their pools with different requests, which then wait
// until they expire. So with several ranks, call [Decode.Receive] from one goroutine for each rank.
func (d *Decode) Transfer(ctx context.Context, q ReceiveRequest, use func(context.Context, *Cache) error) (_ Result, err error) {
	if err := d.enter(); err != nil {
		return Result{}, err
	}
	defer d.storage.unpin()
	open := d.receiveNamed
	if d.named == nil {
		open, q.Prefill = d.Receive, cmp.Or(q.Prefill, defaultPrefill)
	}
	r, err := open(ctx, q)
	if err != nil {
		return Result{}, err
	}
	defer r.finish(contextEnded, &err)
	result, err := r.outcome(ctx)
	if err != nil || use == nil {
		return result, err
	}
	r.cache.value = []byte(r.end.Value)
	return result, use(ctx, r.cache)
}

const contextEnded = "the caller's context ended"

// enter pins the engine's memory for a call, unless the engine has stopped.
func (e *engine) enter() error {
	select { // check first: pin succeeds even on a stopped engine while another callback runs
	case <-e.gone:
	case <-e.node.done:
	default:
		if e.storage.pin() {
			return nil
		}
	}
	return cmp.Or(e.node.Err(), ErrDetached)
}

func (r *room) abortIfEnded(ctx context.Context) {
	if ctx.Err() != nil {
		r.Abort(contextEnded)
	}
}

// outcome waits like Wait, and also returns a failed room as an error.
func (r *room) outcome(ctx context.Context) (Result, error) {
	result, err := r.Wait(ctx)
	if err != nil || result.Complete {
		return result, err
	}
	return result, cmp.Or(context.Cause(ctx), result.Err())
}

// finish aborts the room unless it has ended, and returns its pages to their allocator. If they are not
// safe to reuse, it adds that to *err.
func (r *room) finish(reason string, err *error) {
	select {
	case <-r.ended:
	default:
		r.Abort(reason)
	}
	if r.engine.named == nil {
		r.Free()
	} else if unfenced := r.awaitQuiet(); unfenced != nil {
		*err = errors.Join(*err, unfenced)
	}
}
