package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"kvferry/cmd/lab/pattern"
	"kvferry/kv"
	"kvferry/node"
)

const (
	// ChunkTokens is the default size of a prefill step, as in serving engines.
	ChunkTokens = 2048

	// roomQueue bounds the rooms that wait to be opened. No parent has this many in flight.
	roomQueue = 4096

	// layeredEvery makes every fourth room send each chunk in two groups of layers.
	layeredEvery = 4

	// fillTokens is how many tokens prefill fills before it checks whether the room has ended.
	fillTokens = 256
)

// room is this engine's side of one room, from its Open command to its event.
type room struct {
	*Command
	opening context.Context // canceled when the room is aborted or finished
	cancel  context.CancelCauseFunc
	opened  Room // nil until the room has pages
}

// abort aborts the room, whether or not it has pages yet. The caller holds roomsMu.
func (r *room) abort(reason string) {
	r.cancel(errors.New("aborted: " + reason))
	if r.opened != nil {
		r.opened.Abort(reason)
	}
}

func (s *server) enqueue(c *Command) error {
	s.roomsMu.Lock()
	defer s.roomsMu.Unlock()
	switch {
	case s.spec.LoopRooms > 0:
		return errors.New("a benchmark engine only runs loops")
	case s.rooms[c.id()] != nil:
		return fmt.Errorf("room %v is already open", c.id())
	case len(s.queue) == roomQueue:
		return fmt.Errorf("room %v: %d rooms are already waiting to be opened", c.id(), roomQueue)
	}
	r := &room{Command: c}
	r.opening, r.cancel = context.WithCancelCause(context.Background())
	s.rooms[c.id()] = r
	s.queue <- r
	return nil
}

func (s *server) abort(c *Command) {
	s.roomsMu.Lock()
	defer s.roomsMu.Unlock()
	if r := s.rooms[c.id()]; r != nil {
		r.abort(c.Reason)
	}
}

// endRooms aborts all rooms and waits for them. It calls abandon to cut the wait short: at once if the
// node has failed, and otherwise after stopWait.
func (s *server) endRooms(abandon context.CancelCauseFunc) {
	defer abandon(nil)
	close(s.queue)
	s.roomsMu.Lock()
	for _, r := range s.rooms {
		r.abort(errStopping.Error())
	}
	s.roomsMu.Unlock()
	if err := s.host.Err(); err != nil {
		abandon(err)
	}
	defer time.AfterFunc(stopWait, func() { abandon(errStopping) }).Stop()
	s.running.Wait()
}

// openRooms opens rooms one at a time, in command order. All ranks of an instance therefore
// give pages to the same rooms first, and cannot deadlock on each other.
func (s *server) openRooms(ctx context.Context) {
	for r := range s.queue {
		if err := s.open(r); err != nil {
			s.finish(r, Event{Reason: err.Error()})
			continue
		}
		at := r.opened.Place()
		if s.spec.Role == Prefill {
			s.running.Go(func() { s.finish(r, s.send(ctx, r, &at)) })
			continue
		}
		hold := s.guard.Take(at)
		// Write the prefix that decode already has. This must happen before receive starts, because
		// receive checks the prefix. receive also frees the pages, so a later write could corrupt
		// another room that has the same pages.
		s.cache.Fill(r.Room, &at, 0, r.Prefix)
		s.running.Go(func() { s.finish(r, s.receive(ctx, r, hold)) })
	}
}

// open waits until the engine has given the room its pages.
func (s *server) open(r *room) error {
	if err := context.Cause(r.opening); err != nil {
		return err
	}
	opened, err := s.engine.Open(r.opening, node.ReceiveRequest{
		Room: r.Room, Attempt: r.Attempt, Prefill: r.Prefill, PrefillDP: r.PrefillDP, Prefix: r.Prefix, Length: r.Tokens, Wait: r.Wait,
	})
	if err != nil {
		return err
	}
	s.roomsMu.Lock()
	defer s.roomsMu.Unlock()
	r.opened = opened
	if r.opening.Err() != nil {
		opened.Abort(context.Cause(r.opening).Error())
	}
	return nil
}

// finish forgets a room and reports its outcome to the parent.
func (s *server) finish(r *room, e Event) {
	r.cancel(nil)
	s.roomsMu.Lock()
	delete(s.rooms, r.id())
	s.roomsMu.Unlock()
	if !e.OK {
		s.log.Warn("room failed", zap.Uint64("room", r.Room), zap.String("reason", e.Reason))
	}
	e.Op, e.Room, e.Attempt = Open, r.Room, r.Attempt
	s.emit(e)
}

// send fills and submits a room chunk by chunk, and waits for its outcome.
func (s *server) send(ctx context.Context, r *room, at *kv.Placement) Event {
	defer r.opened.Free()
	outcome := make(chan Event, 1)
	go func() { outcome <- eventOf(r.opened.Wait(ctx)) }()
	ended := func() bool { return len(outcome) > 0 }
	var firstSend time.Duration
	from := uint64(0)
	for _, to := range chunkEnds(r.Room, r.Tokens, cmp.Or(r.Chunk, ChunkTokens)) {
		s.fillChunk(r, at, from, to, ended)
		if ended() {
			break
		}
		firstSend, from = cmp.Or(firstSend, Monotonic()), to
		if r.Room%layeredEvery == 0 {
			if half := s.cache.MiddleLayer(); half > 0 {
				r.opened.(layerChunker).ChunkLayers(to, half)
			}
		}
		r.opened.(chunker).Chunk(to)
	}
	if r.ReportSubmitted {
		s.emit(Event{Op: Submitted, Room: r.Room, Attempt: r.Attempt})
	}
	e := <-outcome
	e.FirstSend = firstSend
	return e
}

// fillChunk writes the pattern for tokens [from, to). It leaves the prefix unfilled, so that
// decode detects any prefix byte that is sent by mistake. In a pool with a sliding window, it fills
// the prefix too: such a pool is sent in whole pages, and the first page may hold prefix tokens.
func (s *server) fillChunk(r *room, at *kv.Placement, from, to uint64, ended func() bool) {
	for _, table := range at.Tables {
		pool, first := kv.Placement{Tables: []kv.PoolTable{table}}, from
		if table.Window == 0 {
			first = max(from, r.Prefix)
		}
		for ; first < to && !ended(); first += fillTokens {
			s.cache.Fill(r.Room, &pool, first, min(first+fillTokens, to))
		}
	}
	if to == r.Tokens {
		s.cache.FillLast(r.Room, at, to)
	}
	if r.Flip != nil && s.cache.Flip(at, from, to, to == r.Tokens, *r.Flip) {
		s.log.Info("corrupted a byte on request", zap.Uint64("room", r.Room), zap.Stringer("at", r.Flip))
	}
}

// receive waits for a room, checks its bytes and restores the canaries.
func (s *server) receive(ctx context.Context, r *room, hold *pattern.Hold) Event {
	defer r.opened.Free()
	e := eventOf(r.opened.Wait(ctx))
	// A failed room's pages get no new canaries, because late writes may still land in them.
	// pattern.Guard skips such pages when it checks for stray writes.
	if e.OK {
		e.Done = Monotonic()
		e.Wrong = hold.Check(r.Room, r.Tokens)
		hold.Restore()
	}
	return e
}

// eventOf converts the return values of Room.Wait.
func eventOf(result node.Result, err error) Event {
	e := Event{OK: err == nil && result.Complete, Bytes: result.Bytes, Copies: result.Copies}
	if err != nil {
		e.Reason = err.Error()
	} else if !e.OK {
		e.Reason, e.Kind = cmp.Or(result.Cause, "failed without a cause"), result.Kind.String()
	}
	return e
}

// chunkEnds splits a request into chunks as a prefill scheduler does. Every second room uses an
// odd chunk size, so that its chunks end in the middle of a page. Real chunks do that, because the
// scheduler divides the tokens of one prefill step among several requests.
func chunkEnds(room, tokens, chunk uint64) (ends []uint64) {
	if room%2 == 1 && chunk > 2 {
		chunk = chunk - chunk%2 - 1
	}
	for at := chunk; at < tokens; at += chunk {
		ends = append(ends, at)
	}
	return append(ends, tokens)
}
