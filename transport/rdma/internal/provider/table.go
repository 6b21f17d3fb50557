package provider

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"

	"kvferry/transport/rdma"
)

// Table holds a provider's sessions, at most one per peer, and the connections that have no
// session yet. S is a pointer to a struct that embeds Session.
type Table[S interface{ common() *Session }] struct {
	Core
	Sessions map[string]S // by peer; a session stays until its fence is complete

	listener net.Listener
	greeting []net.Conn  // hello not yet read, oldest first
	parked   []*Hello[S] // waiting for this side's Connect, oldest first
}

// Init prepares an empty table that mu guards.
func (t *Table[S]) Init(mu *sync.Mutex, o Options) {
	if o.AfterFunc == nil {
		o.AfterFunc = AfterFunc
	}
	t.Core = Core{options: o, mu: mu, Events: rdma.NewEvents(), Regions: rdma.NewRegions(), Fences: rdma.NewFences()}
	t.Tags = rdma.NewTags(t.Fences)
	t.Context, t.cancel = context.WithCancel(context.Background())
	t.Sessions = map[string]S{}
}

// SortedLocked returns the sessions ordered by peer, so that iteration is deterministic.
func (t *Table[S]) SortedLocked() (sessions []S) {
	for _, peer := range slices.Sorted(maps.Keys(t.Sessions)) {
		sessions = append(sessions, t.Sessions[peer])
	}
	return sessions
}

// CheckConnectLocked returns the error that Connect must return for c, if any.
func (t *Table[S]) CheckConnectLocked(c rdma.Connection) error {
	if len(c.Self) > NameMax || len(c.Session.Peer) > NameMax {
		return t.Wrap(fmt.Errorf("names have %d and %d bytes, want at most %d", len(c.Self), len(c.Session.Peer), NameMax))
	}
	if t.Closed {
		return rdma.ErrClosed
	}
	if old, ok := t.Sessions[c.Session.Peer]; ok {
		return t.Fences.Admit(c.Session, &old.common().ID)
	}
	return t.Fences.Admit(c.Session, nil)
}

// AddLocked adds a session for a connection that passed CheckConnectLocked. When the session
// ends, interruptLocked is called once to wake whatever waits for I/O. It must not block.
func (t *Table[S]) AddLocked(s S, c rdma.Connection, interruptLocked func()) {
	ctx, cancel := context.WithCancel(context.Background())
	*s.common() = Session{
		Connection: c, ID: c.Session, Context: ctx, Done: make(chan struct{}),
		core: &t.Core, cancel: cancel, interrupt: interruptLocked, stopTimer: func() {},
	}
	t.Sessions[c.Session.Peer] = s
}

// PostLocked validates writes, accepts all of them or none, and returns their session. The
// provider must end each accepted write with CompleteLocked.
func (t *Table[S]) PostLocked(id rdma.SessionID, ws []*rdma.Write) (S, error) {
	s, ok := t.Sessions[id.Peer]
	if !ok || s.common().ID != id || s.common().State != Up {
		return s, rdma.ErrNotConnected
	}
	window := t.options.Window
	if len(ws) > window {
		return s, &rdma.RangeError{Field: "writes", Got: uint64(len(ws)), Want: uint64(window), Text: "the batch is larger than the window"}
	}
	if err := rdma.CheckWrites(ws, t.Regions.Length); err != nil {
		return s, err
	}
	if s.common().accepted+len(ws) > window {
		return s, rdma.ErrFull
	}
	s.common().accepted += len(ws)
	for _, w := range ws {
		t.Regions.UseSources(w, 1)
		t.Tags.Posted(w.Tag)
	}
	return s, nil
}

// Fence implements rdma.Provider.Fence for providers whose fence is complete once the session's
// Done is closed.
func (t *Table[S]) Fence(id rdma.SessionID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s, ok := t.BeginFenceLocked(id); ok {
		t.Running.Go(func() {
			<-s.common().Done
			t.mu.Lock()
			defer t.mu.Unlock()
			t.RemoveLocked(s)
			t.FencedLocked(id)
		})
	}
}

// BeginFenceLocked marks a generation and all older ones as fenced. If the peer's session is
// among them, it ends the session and returns it. The provider must then call RemoveLocked and
// FencedLocked when no more bytes move. If there is no such session, or the provider is closed,
// BeginFenceLocked emits Fenced itself and returns false.
func (t *Table[S]) BeginFenceLocked(id rdma.SessionID) (S, bool) {
	t.Fences.End(id)
	t.Tags.Fenced()
	t.closeParkedLocked(func(h *Hello[S]) bool { return t.Fences.Ended(h.Session) })
	s, ok := t.Sessions[id.Peer]
	if !ok || t.Closed || !t.Fences.Ended(s.common().ID) {
		t.FencedLocked(id)
		return s, false
	}
	s.common().endLocked(Fencing, t.Wrap(ErrFenced))
	return s, true
}

// RemoveLocked removes a fenced session, so that its peer can connect again.
func (t *Table[S]) RemoveLocked(s S) {
	peer := s.common().ID.Peer
	if current, ok := t.Sessions[peer]; ok && current.common() == s.common() {
		delete(t.Sessions, peer)
	}
}

// BeginCloseLocked ends all sessions, and closes the listener and every connection without
// a session. The provider must then wait for Running and close Events.
func (t *Table[S]) BeginCloseLocked() error {
	t.Closed = true
	t.cancel()
	for _, s := range t.SortedLocked() {
		s.common().endLocked(Fencing, t.Wrap(ErrClosed))
	}
	for _, conn := range t.greeting {
		_ = conn.Close()
	}
	t.closeParkedLocked(func(*Hello[S]) bool { return true })
	if t.listener != nil {
		if err := t.listener.Close(); err != nil {
			return t.Wrap(fmt.Errorf("close listener: %w", err))
		}
	}
	return nil
}
