package rdma

import (
	"context"
	"sync"
)

const (
	// staleMax bounds the queued Stale events, so that a peer that sends garbage cannot exhaust
	// memory. Further ones are dropped.
	staleMax = 1024
)

// Events queues a provider's events for Poll. Create one with NewEvents.
type Events struct {
	ready chan struct{} // signaled while events are queued or the queue is closed

	mu      sync.Mutex
	waiting []Event
	taken   uint64                // events that Poll took before waiting[0]
	arrived map[arrivalKey]uint64 // sequence number of the queued Arrived for each key
	stale   int                   // Stale events in waiting
	closed  bool
}

type arrivalKey struct {
	grant      GrantID
	generation Generation
	stripe     uint32
}

// NewEvents returns an empty queue.
func NewEvents() *Events {
	return &Events{ready: make(chan struct{}, 1), arrived: map[arrivalKey]uint64{}}
}

// Push appends an event. It merges an Arrived into a queued one of the same grant, generation
// and stripe. After Close it does nothing.
func (q *Events) Push(ev Event) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return
	}
	switch ev := ev.(type) {
	case Arrived:
		key := arrivalKey{ev.Grant, ev.Generation, ev.Stripe}
		if n, ok := q.arrived[key]; ok {
			old := q.waiting[n-q.taken].(Arrived)
			old.Count += ev.Count
			old.Bytes += ev.Bytes
			q.waiting[n-q.taken] = old
			return
		}
		q.arrived[key] = q.taken + uint64(len(q.waiting))
	case Stale:
		if q.stale == staleMax {
			return
		}
		q.stale++
	}
	q.waiting = append(q.waiting, ev)
	q.signal()
}

func (q *Events) signal() {
	select {
	case q.ready <- struct{}{}:
	default:
	}
}

// Len returns the number of queued events.
func (q *Events) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.waiting)
}

// Poll implements Provider.Poll.
func (q *Events) Poll(ctx context.Context, evs []Event) (int, error) {
	for {
		n, err := q.take(evs)
		if n > 0 || err != nil || len(evs) == 0 {
			return n, err
		}
		select {
		case <-q.ready:
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
	}
}

func (q *Events) take(evs []Event) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := copy(evs, q.waiting)
	for i, ev := range q.waiting[:n] {
		switch ev := ev.(type) {
		case Arrived:
			delete(q.arrived, arrivalKey{ev.Grant, ev.Generation, ev.Stripe})
		case Stale:
			q.stale--
		}
		q.waiting[i] = nil
	}
	q.taken += uint64(n)
	q.waiting = q.waiting[n:]
	if len(q.waiting) == 0 {
		q.waiting = nil
		if q.closed && n == 0 {
			return 0, ErrClosed
		}
	}
	if len(q.waiting) > 0 || q.closed {
		q.signal()
	}
	return n, nil
}

// Close makes Poll return ErrClosed once the queue is empty.
func (q *Events) Close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.signal()
}
