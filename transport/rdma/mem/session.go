package mem

import (
	"errors"
	"fmt"
	"slices"

	"kvferry/internal/turns"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// session is one side of a generation. The network's mutex guards it.
type session struct {
	provider.Session
	owner *Provider
	peer  *session // nil until the session is up

	queue   turns.Queue[rdma.Tag, *write] // outgoing writes that wait for their turn
	active  []*write                      // outgoing writes that are delayed or being copied
	working bool                          // workLocked is scheduled or running

	landing int      // incoming writes that are being copied
	late    []*write // incoming writes that Fate.Late holds back
}

// Connect starts a session and does not block. The session comes up when both sides have
// called Connect.
func (p *Provider) Connect(c rdma.Connection) error {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	if err := p.core.CheckConnectLocked(c); err != nil {
		return err
	}
	s := &session{owner: p}
	p.core.AddLocked(s, c, s.interruptLocked)
	s.StartTimeoutLocked()
	if err := s.checkDialLocked(); err != nil {
		s.FailLocked(err)
		return nil
	}
	for _, q := range p.net.providers {
		if other := q.core.Sessions[s.Self]; other != nil && (s.dialsLocked(other) || other.dialsLocked(s)) {
			s.peer, other.peer = other, s
			s.UpLocked()
			other.UpLocked()
		}
	}
	return nil
}

// checkDialLocked returns an error if the session dials a provider that will not accept it.
func (s *session) checkDialLocked() error {
	if !s.Dial {
		return nil
	}
	n := s.owner.net
	i := slices.IndexFunc(n.providers, func(p *Provider) bool { return p.endpoint == string(s.Endpoint) })
	if i < 0 {
		return fmt.Errorf("mem: no provider at %q", s.Endpoint)
	}
	target := n.providers[i]
	switch l, other := linkOf(s.owner.name, target.name), target.core.Sessions[s.Self]; {
	case n.cut[l]:
		return l.cutError()
	case target.core.Fences.Ended(rdma.SessionID{Peer: s.Self, Generation: s.ID.Generation}):
		return errors.New("mem: the peer closed the connection: it has fenced this generation")
	case other != nil && other.ID.Generation.Number > s.ID.Generation.Number:
		return fmt.Errorf("mem: the peer closed the connection: it is at generation %s", other.ID.Generation)
	}
	return nil
}

// dialsLocked reports whether s is dialing the listener and can reach it.
func (s *session) dialsLocked(listener *session) bool {
	return s.Dial && !listener.Dial && s.State == provider.Connecting && listener.State == provider.Connecting &&
		s.ID.Generation == listener.ID.Generation && s.ID.Peer == listener.Self && listener.ID.Peer == s.Self &&
		string(s.Endpoint) == listener.owner.endpoint && !s.owner.net.cut[linkOf(s.owner.name, listener.owner.name)]
}

// interruptLocked cancels the writes of a session that has ended, and disconnects its peer.
func (s *session) interruptLocked() {
	s.cancelLocked(s.queue.DropAll(), func(*write) bool { return true }, s.Why)
	s.owner.net.whenLocked(func() bool { return len(s.active) == 0 }, s.FinishLocked)
	if s.peer != nil {
		s.peer.FailLocked(fmt.Errorf("mem: the peer disconnected: %w", s.Why))
	}
}
