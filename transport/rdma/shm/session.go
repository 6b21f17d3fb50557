package shm

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

var (
	errExited   = errors.New("shm: the peer's process has ended")
	errCut      = errors.New("shm: the session ended before the write had landed")
	errPeerOver = errors.New("shm: the peer fenced the session before the write had landed")
)

// session is one generation of the connection to a peer.
type session struct {
	provider.Session
	provider *Provider
	settled  sync.Once // Fence and Close may both ask for settle

	leaving atomic.Bool // the session has ended; cheap enough to check for each chunk

	// Guarded by provider.mu.
	adopted bool      // an incoming connection was adopted
	in      *inbound  // nil until its files are sent to the peer
	out     *outbound // nil until up
	copiers []*copier // by slot; the first starts when the session is up, the others when writes need them
	live    []*write  // incomplete writes, oldest first
}

// Connect starts a session. If memory cannot be shared, Disconnected carries an
// *UnreachableError.
func (p *Provider) Connect(c rdma.Connection) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.core.CheckConnectLocked(c); err != nil {
		return err
	}
	s := &session{provider: p}
	p.core.AddLocked(s, c, s.interruptLocked)
	p.core.Running.Go(s.reap)
	if c.Dial {
		s.Running.Go(s.dial)
		return nil
	}
	p.core.AwaitDialerLocked(s)
	return nil
}

// read handles the peer's messages until the connection closes. It has unmapper unmap the regions that are gone.
func (s *session) read(unmapper *copier) {
	var err error
	if e := s.out.sock.raw.Read(func(uintptr) bool {
		err = s.out.receive()
		if s.out.some.Load() {
			provider.Wake(unmapper.wake)
		}
		return err != nil
	}); e != nil {
		return // the session has ended
	}
	s.failSocket(err)
}

// failSocket ends the session because of a socket error.
func (s *session) failSocket(err error) {
	if errors.Is(err, errMalformed) {
		s.provider.core.Emit(rdma.Stale{Peer: s.ID.Peer, Reason: "shm: malformed message"})
	}
	s.Fail(fmt.Errorf("shm: %w", provider.ExplainEOF(err)))
}

// watch ends the session when the peer's process exits.
func (s *session) watch() {
	if s.in.process.await() == nil {
		s.Fail(errExited)
	}
}

// collect emits arrivals each time the bell rings.
func (s *session) collect() {
	for s.in.board.sleep(s.leaving.Load) {
		s.provider.mu.Lock()
		s.in.drainLocked()
		s.provider.mu.Unlock()
	}
}

// interruptLocked wakes the goroutines of a session that has ended.
func (s *session) interruptLocked() {
	s.leaving.Store(true)
	if s.in != nil {
		past := time.Unix(1, 0)
		_ = s.in.sock.conn.SetDeadline(past)
		_ = s.in.process.pidfd.SetReadDeadline(past)
		s.in.board.ring() // wakes collect
	}
}

// clearGrantsLocked begins a fence: the peer cannot start another copy.
func (s *session) clearGrantsLocked() {
	if s.in != nil {
		s.in.endLocked()
	}
}

// reap waits until the session has ended, then completes its remaining writes.
func (s *session) reap() {
	<-s.Context.Done()
	s.Running.Wait()
	p := s.provider
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.in != nil {
		_ = s.in.sock.conn.Close()
	}
	for len(s.live) > 0 {
		w := s.live[0]
		s.completeLocked(w, provider.Interrupted(w.begun), s.Why)
	}
	s.copiers = nil
	if s.out != nil {
		s.out.release()
	}
	s.FinishLocked()
}

// Fence ends a session. Fenced follows when the current copies of both sides have ended. The
// peer's copies get CopyTimeout at most.
func (p *Provider) Fence(id rdma.SessionID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s, ok := p.core.BeginFenceLocked(id)
	if !ok {
		return
	}
	s.clearGrantsLocked()
	p.core.Running.Go(func() {
		s.settled.Do(s.settle)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.core.FencedLocked(id)
	})
}

// settle completes a fence: it waits for the current copies and removes the session.
func (s *session) settle() {
	p := s.provider
	<-s.Done
	if s.in != nil {
		p.awaitCopy(func() bool { return len(s.in.heldLocked()) == 0 })
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.core.RemoveLocked(s)
	switch {
	case s.in == nil:
	case !s.in.settleLocked():
		p.dropInboundLocked(s.in)
	case !p.core.Closed:
		p.core.Running.Go(func() { p.watch(s.in) })
	}
	p.closeRevokedLocked(s.ID.Peer)
}
