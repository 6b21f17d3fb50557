package verbs

import (
	"crypto/hmac"
	"errors"
	"fmt"
	"net"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

var errNotYet = errors.New("the peer has not called Connect")

// greet reads the hello of an accepted connection, answers it, and routes the connection.
func (p *Provider) greet(sock net.Conn) {
	err := sock.SetDeadline(time.Now().Add(p.config.HandshakeTimeout))
	var h hello
	if err == nil {
		h, err = readHello(sock)
	}
	if err == nil {
		err = tune(sock)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.core.GreetedLocked(sock)
	if err == nil {
		err = p.routeLocked(h, sock)
	}
	if err == nil {
		return
	}
	for reason, answer := range map[error]byte{errNotYet: answerNotYet, errVersion: answerVersion, provider.ErrOldGeneration: answerOver} {
		if errors.Is(err, reason) {
			_, _ = sock.Write([]byte{answer}) // cannot block: the send buffer is empty
		}
	}
	_ = sock.Close()
	if !errors.Is(err, errNotYet) {
		p.core.RejectedLocked(h.from, err)
	}
}

// routeLocked attaches a connection to its session if the hello's proof is valid. Before
// Connect, this side lacks the nonces to verify the proof, so the peer must dial again.
func (p *Provider) routeLocked(h hello, sock net.Conn) error {
	proves := func(g rdma.Generation) bool {
		want := proof(g, h.from, h.to)
		return hmac.Equal(want[:], h.proof[:])
	}
	s := p.core.Sessions[h.from]
	switch {
	case p.core.Closed:
		return provider.ErrClosed
	case s != nil && s.ID.Generation.Number == h.number && proves(s.ID.Generation):
		if s.Dial || s.Self != h.to || s.State != provider.Connecting || s.channel != nil {
			return provider.ErrOldGeneration
		}
		if _, err := sock.Write([]byte{answerWelcome}); err != nil {
			return err
		}
		return s.attachLocked(sock)
	case p.core.Fences.EndedSuch(h.from, h.number, proves), s != nil && s.ID.Generation.Number > h.number:
		return provider.ErrOldGeneration
	}
	return errNotYet
}

// dial opens the session's channel, retrying until the peer has called Connect.
func (s *session) dial() error {
	cfg := &s.provider.config
	until := time.Now().Add(cfg.HandshakeTimeout)
	greet := func(sock net.Conn) error { return s.greet(sock, until) }
	for pause := redialFirst; ; pause = min(2*pause, redialMost) {
		sock, err := cfg.network.dial(s.Context, s.endpoint.GetAddress(), cfg.DialTimeout)
		if err == nil {
			err = s.Handshake(sock, greet, s.attachLocked)
		}
		if !errors.Is(err, errNotYet) || time.Until(until) < pause {
			return err
		}
		select {
		case <-time.After(pause):
		case <-s.Context.Done():
			return s.Context.Err()
		}
	}
}

// greet sends the hello and waits for the answer.
func (s *session) greet(sock net.Conn, until time.Time) error {
	if err := sock.SetDeadline(until); err != nil {
		return err
	}
	if err := tune(sock); err != nil {
		return err
	}
	h := hello{from: s.Self, to: s.ID.Peer, number: s.ID.Generation.Number, proof: proof(s.ID.Generation, s.Self, s.ID.Peer)}
	if _, err := sock.Write(h.encode()); err != nil {
		return err
	}
	var answer [1]byte
	if _, err := sock.Read(answer[:]); err != nil {
		return fmt.Errorf("the peer closed the connection, or never answered it: %w", err)
	}
	switch answer[0] {
	case answerWelcome:
		return nil
	case answerNotYet:
		return errNotYet
	case answerOver:
		return errors.New("the peer reports that the generation has ended")
	case answerVersion:
		return fmt.Errorf("the peer does not speak version %d of the channel: does it run another release?", helloVersion)
	}
	return fmt.Errorf("the peer answers %d, want %d to %d", answer[0], answerWelcome, answerVersion)
}
