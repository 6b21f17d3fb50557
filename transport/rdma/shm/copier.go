package shm

import (
	"errors"
	"runtime"
	"sync/atomic"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/rdma/memcopy"
)

// copier is one of the goroutines that carry out the writes of a session.
type copier struct {
	*session
	out  *outbound
	slot int // its slot on the board
	wake chan struct{}

	// Guarded by provider.mu.
	queue   rdma.RoundRobin[*write]
	current *write // the write being copied
	pace    provider.Pace

	known   map[rdma.GrantID]*known
	sweepAt int // size of known at which revoked grants are evicted
	rows    [chunkRows]memcopy.Row

	prefaulting atomic.Bool // the goroutine of prefaultAhead is running
}

func newCopier(s *session, slot int) *copier {
	return &copier{session: s, out: s.out, slot: slot, wake: make(chan struct{}, 1), known: map[rdma.GrantID]*known{}, sweepAt: knownMin}
}

// startCopierLocked adds a copier to a session that is up.
func (s *session) startCopierLocked() *copier {
	c := newCopier(s, len(s.copiers))
	s.copiers = append(s.copiers, c)
	s.Running.Go(c.run)
	return c
}

// outcome describes how a write ended. The zero value means that it is unfinished.
type outcome struct {
	rdma.Outcome
	err error
}

// run copies writes, with tags taking turns, until the session ends.
func (c *copier) run() {
	w := c.next(nil, outcome{})
	for !c.leaving.Load() {
		c.out.unmapGone()
		if w == nil {
			select {
			case <-c.wake:
			case <-c.Context.Done():
			}
			w = c.next(nil, outcome{})
			continue
		}
		if w = c.next(w, c.turn(w)); w != nil && c.slot > 0 {
			runtime.Gosched() // copiers may occupy every core, and the scheduler would let the node's messages wait for 10 ms
		}
	}
	c.next(w, outcome{})
}

// next requeues or completes w after its turn, and returns the next write, or nil.
func (c *copier) next(w *write, o outcome) *write {
	p := c.provider
	p.mu.Lock()
	defer p.mu.Unlock()
	c.current = nil
	if w != nil {
		w.begun = w.copied
		if o.Outcome == 0 {
			c.queue.Rotate()
		} else {
			c.pace = provider.Pace{}
			c.queue.Pop()
			c.completeLocked(w, o.Outcome, o.err)
		}
	}
	w, ok := c.queue.Front()
	for ok && w.ended {
		c.queue.Pop()
		w, ok = c.queue.Front()
	}
	if !ok || c.State != provider.Up {
		return nil
	}
	if c.pace.Due() {
		p.core.Emit(rdma.Sending{Session: c.ID})
	}
	c.current = w
	return w
}

// turn copies up to turnBytes of a write, one chunk at a time.
func (c *copier) turn(w *write) outcome {
	c.out.mapped.RLock()
	defer c.out.mapped.RUnlock()
	if w.grant == nil {
		k, err := c.admit(w.Write)
		if err != nil {
			return c.refuse(w, err)
		}
		w.start(k)
	}
	if w.grant.dead() {
		return c.refuse(w, refusedRevoked)
	}
	stream := w.bytes >= streamBytesMin
	for budget := uint64(turnBytes); budget >= chunkBytes; {
		n, bytes := w.gather(&c.rows)
		c.prefaultAhead(w.grant)
		if c.leaving.Load() {
			return c.cut(w, errCut)
		}
		if !c.begin(w.grant) {
			return c.refuse(w, refusedRevoked)
		}
		if c.provider.pause != nil {
			c.provider.pause()
		}
		memcopy.Rows(c.rows[:n], w.ahead(), stream)
		w.copied = true
		if w.left == 0 {
			return c.arrive(w)
		}
		c.end()
		budget -= bytes
	}
	return outcome{}
}

// begin stores the grant's token in the slot, then reports whether the grant is still in force.
// If so, no Revoke can close the grant until end is called.
func (c *copier) begin(k *known) bool {
	c.out.board.slot(c.slot).Store(uint64(k.token))
	if c.out.holds(k.token) {
		return true
	}
	c.end()
	return false
}

// end clears the slot, which publishes the copied bytes.
func (c *copier) end() { c.out.board.slot(c.slot).Store(0) }

// arrive reports a fully copied write to the receiver, unless its grant was revoked meanwhile.
// It does so before it clears the slot, so a Revoke that sees an empty slot also sees the
// arrival.
func (c *copier) arrive(w *write) outcome {
	if !c.out.holds(w.grant.token) {
		c.end()
		return c.refuse(w, refusedRevoked)
	}
	c.out.board.arrive(w.grant.token.entry(), w.bytes)
	c.end()
	c.out.board.ring()
	return outcome{Outcome: rdma.Landed}
}

// refuse ends a write that the receiver's table does not allow, and counts it on the board. If
// a fence cleared the entry, the write is only interrupted, so that it can be posted again.
func (c *copier) refuse(w *write, err error) outcome {
	var r refusal
	switch {
	case c.out.over():
		return c.cut(w, errPeerOver)
	case !errors.As(err, &r):
		c.failSocket(err)
		return c.cut(w, errCut)
	}
	c.out.board.refuse(r)
	c.out.board.ring()
	return outcome{rdma.Refused, r}
}

// cut returns the outcome of a write whose session is ending.
func (c *copier) cut(w *write, err error) outcome {
	return outcome{provider.Interrupted(w.copied), err}
}
