package tcp

import (
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// width is the range of stripes that one side wants for a session. It is zero for a listener that
// accepts no stripe once a session is up.
type width struct{ least, most uint8 }

// widthOf returns the width for a value of Config.Connections.
func widthOf(connections int) width {
	if connections == 0 {
		return width{connectionsPerRank, connectionsWidest}
	}
	return width{uint8(connections), uint8(connections)}
}

// stripesFor returns how many stripes the dialer wants for a number of ranks, and whether more ranks
// would get more.
func stripesFor(ranks int, dialer, listener width) (stripes int, grows bool) {
	if dialer.least == dialer.most {
		return int(dialer.most), false
	}
	most := min(int(listener.most), connectionsMax)
	stripes = min(max(ranks*connectionsPerRank, int(listener.least)), most)
	return max(stripes, int(dialer.least)), stripes < most
}

var _ rdma.Widener = (*Provider)(nil)

// Widen implements rdma.Widener. It acts only on a session that is up, and that this side has dialed.
func (p *Provider) Widen(id rdma.SessionID, ranks int) (grows bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.core.Sessions[id.Peer]
	if s == nil || s.ID != id || s.State != provider.Up || !s.Dial {
		return false
	}
	stripes, grows := stripesFor(ranks, p.width, s.theirs)
	s.wanted = max(s.wanted, stripes)
	if !s.widening && len(s.conns) < s.wanted {
		s.widening = true
		s.Running.Go(s.widen)
	}
	return grows
}

// widen opens the missing stripes once the session is busy. It opens one at a time, so that handshakes
// take little from the writes, and many peers that wake together do not flood a listener.
func (s *session) widen() {
	mayOpenLocked := func() bool { return !s.busyAt.IsZero() && s.takeExtraLocked() }
	for {
		stripe, ok := s.missingStripe()
		if !ok || !s.await(mayOpenLocked) {
			return
		}
		err := s.open(stripe, stripe+1, true, s.appendLocked)
		if err != nil {
			s.stayNarrow(err)
			return
		}
	}
}

// stayNarrow handles an extra that has failed to connect. The session works without it. Connections may be scarce, so the
// session tries no other (widening stays set), and the other sessions give up the extras that they do not use.
func (s *session) stayNarrow(err error) {
	p := s.provider
	p.mu.Lock()
	s.freeExtrasLocked(1)
	p.mu.Unlock()
	select { // a peer that ends the session refuses stripes too
	case <-s.Context.Done():
		return
	case <-time.After(p.config.DialTimeout):
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.core.Emit(rdma.NotWidened{Session: s.ID, Err: err})
	for _, other := range p.holdersLocked() {
		if other != s && other.rests(time.Now()) {
			other.renewLocked()
		}
	}
}

// missingStripe returns the next stripe to open. If there is none, widen must end.
func (s *session) missingStripe() (stripe int, ok bool) {
	s.provider.mu.Lock()
	defer s.provider.mu.Unlock()
	s.widening = s.State == provider.Up && len(s.conns) < s.wanted
	return len(s.conns), s.widening
}

// joinLocked accepts a stripe that the peer adds to a session that is up.
func (s *session) joinLocked(h hello, st stream) error {
	if s.widening || int(h.stripe) != len(s.conns) || h.stripes != h.stripe+1 || h.stripes > uint16(s.provider.width.most) {
		return provider.ErrUnexpected
	}
	s.widening = true
	s.Running.Go(func() { s.welcome(st) })
	return nil
}

// welcome answers a stripe's hello once the budget has a place for it. The dialer waits meanwhile, and opens no other.
func (s *session) welcome(st stream) {
	placed := s.await(s.takeExtraLocked)
	s.provider.mu.Lock()
	defer s.provider.mu.Unlock()
	s.widening = false
	if !placed || s.State != provider.Up {
		_ = st.sock.Close()
		return
	}
	err := writeWelcome(st.plaintext(), s.provider.width) // cannot block: the send buffer is empty
	if err == nil {
		err = s.appendLocked(st)
	}
	if err != nil {
		_ = st.sock.Close()
		s.freeExtrasLocked(1)
	}
}

// appendLocked adds a stripe to a session that is up. It begins at once to send queued writes.
func (s *session) appendLocked(st stream) error {
	c, err := newConn(s, uint32(len(s.conns)), st)
	if err != nil {
		return err
	}
	s.conns = append(s.conns, c)
	c.start()
	return nil
}
