package tcp

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// greet reads the hello of an accepted connection and routes it to its session.
func (p *Provider) greet(accepted net.Conn) {
	sock := accepted.(*net.TCPConn)
	st := stream{sock: sock}
	var h hello
	err := p.handshake(sock, func() (err error) {
		if err = p.config.TLS.accept(&st); err == nil {
			h, err = readHello(st.plaintext())
		}
		if errors.Is(err, errPeerPlain) || errors.Is(err, errPeerTLS) {
			_ = writeReply(sock, mismatchMagic, width{})
		}
		return err
	})
	p.core.Route(sock, &provider.Hello[*session]{
		Session:     rdma.SessionID{Peer: h.from, Generation: h.generation},
		To:          h.to,
		MayJoin:     true,
		AdoptLocked: func(s *session) error { return s.adoptLocked(h, st) },
		Close:       func() { _ = sock.Close() },
	}, err)
}

// handshake tunes a new socket and runs exchange within the handshake timeout.
func (p *Provider) handshake(sock *net.TCPConn, exchange func() error) error {
	if err := sock.SetDeadline(time.Now().Add(p.config.HandshakeTimeout)); err != nil {
		return err
	}
	if err := tune(sock, &p.config); err != nil {
		return err
	}
	if err := exchange(); err != nil {
		return err
	}
	return sock.SetDeadline(time.Time{})
}

// adoptLocked attaches a connection that the peer dialed.
func (s *session) adoptLocked(h hello, st stream) error {
	if s.State == provider.Up {
		return s.joinLocked(h, st)
	}
	if s.conns == nil {
		s.conns = make([]*conn, h.stripes)
	}
	if len(s.conns) != int(h.stripes) {
		return provider.ErrUnexpected
	}
	return s.attachLocked(uint32(h.stripe), st)
}

// dial opens the connection of one of the session's first stripes.
func (s *session) dial(stripe, stripes int) {
	attach := func(st stream) error { return s.attachLocked(uint32(stripe), st) }
	if err := s.open(stripe, stripes, false, attach); err != nil {
		s.Fail(err)
	}
}

// open connects a stripe, and passes it to attachLocked. A stripe that joins a session that is up
// awaits its welcome without a deadline: the listener may use it already, so closing it would end the session.
func (s *session) open(stripe, stripes int, joins bool, attachLocked func(stream) error) error {
	h := hello{from: s.Self, to: s.ID.Peer, generation: s.ID.Generation, stripe: uint16(stripe), stripes: uint16(stripes)}
	var st stream
	var theirs width
	greet := func(sock *net.TCPConn) error {
		st.sock = sock
		return s.provider.handshake(sock, func() error {
			if err := s.provider.config.TLS.dial(&st, string(s.Endpoint)); err != nil {
				return err
			}
			if joins {
				_ = sock.SetDeadline(time.Time{}) // fails only on a closed socket, as the next write does
			}
			// Read even if the write fails: the peer may have sent its reason before it closed.
			_, unsent := st.plaintext().Write(h.encode())
			var err error
			theirs, err = readWelcome(st.plaintext())
			return cmp.Or(err, unsent)
		})
	}
	attach := func(*net.TCPConn) error {
		s.theirs = theirs
		return attachLocked(st)
	}
	err := s.DialTCP(string(s.Endpoint), s.provider.config.DialTimeout, greet, attach)
	if err != nil {
		return fmt.Errorf("%s: stripe %d: connect to %s: %w", s.provider.name, stripe, s.Endpoint, err)
	}
	return nil
}

// attachLocked adds a connection to the session. The last one ends the handshake of tcp.
func (s *session) attachLocked(stripe uint32, st stream) error {
	if s.conns[stripe] != nil {
		return provider.ErrUnexpected
	}
	c, err := newConn(s, stripe, st)
	if err != nil {
		return err
	}
	s.conns[stripe] = c
	s.attached++
	if s.attached < len(s.conns) {
		return nil
	}
	if !s.Dial {
		for _, c := range s.conns {
			if err := writeWelcome(c.plaintext(), s.provider.width); err != nil { // cannot block: the send buffer is empty
				s.FailLocked(fmt.Errorf("%s: welcome: %w", s.provider.name, err))
				return nil
			}
		}
	}
	if s.provider.cards != nil {
		s.meetLocked()
		return nil
	}
	s.beginLocked()
	return nil
}

// beginLocked brings the session up.
func (s *session) beginLocked() {
	s.UpLocked()
	for _, c := range s.conns {
		c.start()
	}
}
