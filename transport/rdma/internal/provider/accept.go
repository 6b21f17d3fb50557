package provider

import (
	"errors"
	"net"
	"slices"
	"time"

	"kvferry/transport/rdma"
)

// Rejection is a reason for which an incoming connection is closed. It must be one of a
// few constant texts, because metrics count rejections by their text.
type Rejection string

const (
	ErrBadHello      Rejection = "invalid hello"
	ErrOldGeneration Rejection = "its generation has ended"
	ErrUnexpected    Rejection = "the session does not expect it"
)

func (r Rejection) Error() string { return "connection refused: " + string(r) }

// Hello is an incoming connection that has named its session.
type Hello[S any] struct {
	Session     rdma.SessionID
	To          string        // the dialer's name for this side
	MayJoin     bool          // AdoptLocked also handles a session that is up
	AdoptLocked func(S) error // passes the connection to its session
	Close       func()        // releases the connection if no session adopts it

	stopTimer func()
}

// Serve accepts connections in the background until the provider closes. It calls greet for
// each in a new goroutine; greet must read the hello and then call Route or GreetedLocked.
// A connection is parked if it has sent its hello and waits for this side's Connect. There are
// two lists: parked connections, and those that have not sent a hello. When a connection arrives,
// each list that has reached limit loses its oldest connection.
func (t *Table[S]) Serve(l net.Listener, limit int, greet func(net.Conn)) {
	t.listener = l
	t.Running.Go(func() {
		for {
			conn, err := l.Accept()
			if err == nil {
				t.admit(conn, limit, greet)
				continue
			}
			select {
			case <-t.Context.Done():
				return
			case <-time.After(acceptPause):
			}
		}
	})
}

func (t *Table[S]) admit(conn net.Conn, limit int, greet func(net.Conn)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.Closed {
		_ = conn.Close()
		return
	}
	// Evict the oldest connection: a legitimate peer completes its handshake within milliseconds.
	if len(t.greeting) >= limit {
		_ = t.greeting[0].Close()
		t.greeting = slices.Delete(t.greeting, 0, 1)
	}
	if len(t.parked) >= limit {
		oldest := t.parked[0]
		t.closeParkedLocked(func(h *Hello[S]) bool { return h == oldest })
	}
	t.greeting = append(t.greeting, conn)
	t.Running.Go(func() { greet(conn) })
}

// GreetedLocked removes conn from the connections whose hello is awaited. The caller becomes
// responsible for closing it.
func (t *Table[S]) GreetedLocked(conn net.Conn) {
	t.greeting = slices.DeleteFunc(t.greeting, func(c net.Conn) bool { return c == conn })
}

// Route passes a connection to its session, or parks it until this side calls Connect.
// err is the error from reading the hello; if it is not nil, Route rejects the connection.
func (t *Table[S]) Route(conn net.Conn, h *Hello[S], err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.GreetedLocked(conn)
	s, ok := t.Sessions[h.Session.Peer]
	switch {
	case err != nil || t.Closed:
		t.rejectLocked(h, err)
	case t.Fences.Ended(h.Session), ok && s.common().ID.Generation.Number > h.Session.Generation.Number:
		t.rejectLocked(h, ErrOldGeneration)
	case ok && s.common().ID == h.Session:
		t.adoptLocked(s, h)
	default:
		t.parked = append(t.parked, h)
		h.stopTimer = t.After(t.options.HandshakeTimeout, func() {
			t.closeParkedLocked(func(other *Hello[S]) bool { return other == h })
		})
	}
}

// AwaitDialerLocked starts the timeout of a listening session, and passes it the
// connections that arrived before Connect.
func (t *Table[S]) AwaitDialerLocked(s S) {
	s.common().StartTimeoutLocked()
	t.unparkLocked(func(h *Hello[S]) bool { return h.Session == s.common().ID }, func(h *Hello[S]) { t.adoptLocked(s, h) })
}

func (t *Table[S]) adoptLocked(s S, h *Hello[S]) {
	c := s.common()
	open := c.State == Connecting || c.State == Up && h.MayJoin
	if c.Dial || c.Self != h.To || !open {
		t.rejectLocked(h, ErrUnexpected)
	} else if err := h.AdoptLocked(s); err != nil {
		t.rejectLocked(h, err)
	}
}

func (t *Table[S]) rejectLocked(h *Hello[S], err error) {
	h.Close()
	t.RejectedLocked(h.Session.Peer, err)
}

// RejectedLocked emits Stale for a rejected connection. An error that is not a Rejection
// counts as ErrBadHello.
func (c *Core) RejectedLocked(peer string, err error) {
	reason := ErrBadHello
	errors.As(err, &reason)
	if !c.Closed {
		c.Emit(rdma.Stale{Peer: peer, Reason: c.Wrap(reason).Error()})
	}
}

func (t *Table[S]) closeParkedLocked(match func(*Hello[S]) bool) {
	t.unparkLocked(match, func(h *Hello[S]) { h.Close() })
}

// unparkLocked removes the parked connections that match, and passes each to take.
func (t *Table[S]) unparkLocked(match func(*Hello[S]) bool, take func(*Hello[S])) {
	t.parked = slices.DeleteFunc(t.parked, func(h *Hello[S]) bool {
		if !match(h) {
			return false
		}
		h.stopTimer()
		take(h)
		return true
	})
}
