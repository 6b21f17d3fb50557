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

// carry counts the payload of a frame that begins.
func (s *session) carry(bytes uint64) {
	total := s.carried.Add(bytes)
	if total >= widenBytes && total-bytes < widenBytes {
		close(s.busy)
	}
}

// widen opens the missing stripes once the session is busy. It opens one at a time, so that handshakes
// take little from the writes, and many peers that wake together do not flood a listener.
//
// The session works without them, so a failure only delays the next attempt.
func (s *session) widen() {
	select {
	case <-s.busy:
	case <-s.Context.Done():
		return
	}
	warned := false
	for {
		stripe, ok := s.missingStripe()
		if !ok {
			return
		}
		err := s.open(stripe, stripe+1, true, s.appendLocked)
		if err == nil || s.Context.Err() != nil {
			continue
		}
		// A peer that ends the session refuses stripes too, so the report waits for the pause.
		select {
		case <-s.Context.Done():
			return
		case <-time.After(s.provider.config.DialTimeout):
		}
		if !warned {
			warned = true
			s.provider.core.Emit(rdma.NotWidened{Session: s.ID, Err: err})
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

// joinLocked welcomes a stripe that the peer adds to a session that is up.
func (s *session) joinLocked(h hello, st stream) error {
	w := s.provider.width
	if int(h.stripe) != len(s.conns) || h.stripes != h.stripe+1 || h.stripes > uint16(w.most) {
		return provider.ErrUnexpected
	}
	err := writeWelcome(st.plaintext(), w) // cannot block: the send buffer is empty
	if err != nil {
		return err
	}
	return s.appendLocked(st)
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
