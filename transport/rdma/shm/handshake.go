package shm

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// greet identifies the process behind an accepted connection, reads its hello, and routes
// the connection to its session.
func (p *Provider) greet(conn net.Conn) {
	var h hello
	sock, process, err := identify(conn.(*net.UnixConn), time.Now().Add(p.config.HandshakeTimeout))
	if err == nil {
		h, err = readHello(sock)
	}
	var unreachable *UnreachableError
	if errors.As(err, &unreachable) {
		err = provider.Rejection(unreachable.Reason)
	}
	p.core.Route(conn, &provider.Hello[*session]{
		Session:     rdma.SessionID{Peer: h.from, Generation: h.generation},
		To:          h.to,
		AdoptLocked: func(s *session) error { return s.adoptLocked(sock, process) },
		Close: func() {
			_ = conn.Close()
			if process != nil {
				process.close()
			}
		},
	}, err)
}

func readHello(sock socket) (hello, error) {
	var b [messageBytes]byte
	n, fds, err := sock.await(b[:])
	if err != nil {
		return hello{}, err
	}
	if len(fds) > 0 {
		closeAll(fds)
		return hello{}, fmt.Errorf("hello has %d descriptors, want 0", len(fds))
	}
	return parseHello(b[:n])
}

// adoptLocked continues the handshake on the connection that the peer dialed.
func (s *session) adoptLocked(sock socket, process *process) error {
	if s.adopted {
		return provider.ErrUnexpected
	}
	s.adopted = true
	s.Running.Go(func() {
		if err := s.answer(sock, process); err != nil {
			s.Fail(fmt.Errorf("shm: connection from %s: %w", s.ID.Peer, err))
		}
	})
	return nil
}

func (s *session) dial() {
	if err := s.dialPeer(); err != nil {
		s.Fail(fmt.Errorf("shm: connect to %s: %w", s.ID.Peer, provider.ExplainEOF(err)))
	}
}

// dialPeer runs the dialer's handshake: send hello, receive the peer's files, then send its
// own.
func (s *session) dialPeer() error {
	peer, err := s.provider.endpoint.reach(s.Endpoint)
	if err != nil {
		return err
	}
	deadline := time.Now().Add(s.provider.config.HandshakeTimeout)
	d := net.Dialer{Deadline: deadline}
	c, err := d.DialContext(s.Context, "unixpacket", peer.socket)
	if err != nil {
		return err
	}
	conn := c.(*net.UnixConn)
	stop := context.AfterFunc(s.Context, func() { _ = conn.Close() })
	defer stop()
	sock, process, err := identify(conn, deadline)
	if err != nil {
		_ = conn.Close()
		return err
	}
	s.provider.settleExited()
	out := newOutbound(sock)
	h := hello{from: s.Self, to: s.ID.Peer, generation: s.ID.Generation}
	if err = sock.send(h.encode()); err == nil {
		err = out.open(kindWelcome)
	}
	if err == nil {
		err = s.offer(sock, process, kindAttach, out)
	} else {
		_ = conn.Close()
		process.close()
	}
	if err != nil {
		out.release()
	}
	return err
}

// answer runs the listener's handshake: send this side's files, then receive the dialer's.
func (s *session) answer(sock socket, process *process) error {
	s.provider.settleExited()
	if err := s.offer(sock, process, kindWelcome, nil); err != nil {
		return err
	}
	out := newOutbound(sock)
	err := out.open(kindAttach)
	if err == nil {
		s.provider.mu.Lock()
		defer s.provider.mu.Unlock()
		if err = s.upLocked(out); err == nil {
			return nil
		}
	}
	out.release()
	return provider.ExplainEOF(err)
}

// settleExited stops all copies into the memory of processes that have exited. Another process
// may have taken over that memory, and relies on the handshake as proof that the copies have
// stopped.
func (p *Provider) settleExited() {
	p.mu.Lock()
	var over []*session
	for _, s := range p.core.Sessions {
		if s.in != nil && s.in.process.exited() {
			s.FailLocked(errExited)
			over = append(over, s)
		}
	}
	p.mu.Unlock()
	for _, s := range over {
		<-s.Done // a copy takes microseconds
	}
}

// identify finds the peer's process. On an error, the caller must close conn.
func identify(conn *net.UnixConn, deadline time.Time) (socket, *process, error) {
	sock, err := newSocket(conn)
	if err != nil {
		return sock, nil, err
	}
	if err := conn.SetDeadline(deadline); err != nil {
		return sock, nil, err
	}
	process, err := processOf(conn)
	return sock, process, err
}

// offer sends this side's granted regions, table and board to the peer. It takes ownership of
// sock and process, even on an error. If out is not nil, the session comes up.
func (s *session) offer(sock socket, process *process, k kind, out *outbound) error {
	p := s.provider
	var in *inbound
	var err error
	if p.config.Sharing != nil {
		err = p.config.Sharing.Share(s.ID.Peer, process.pidfd)
	}
	if err == nil {
		in, err = p.newInbound(s.ID, sock, process)
	}
	if err != nil {
		_ = sock.conn.Close()
		process.close()
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.State != provider.Connecting {
		_ = sock.conn.Close()
		in.releaseLocked()
		return s.Why
	}
	s.in = in
	p.inbound[s.ID.Peer] = append(p.inbound[s.ID.Peer], in)
	if err := in.offerLocked(k); err != nil {
		return err // the session's fence releases what was sent
	}
	if out == nil {
		return nil
	}
	return s.upLocked(out)
}

// upLocked starts the session's goroutines once both sides have exchanged their files.
func (s *session) upLocked(out *outbound) error {
	if s.State != provider.Connecting {
		return s.Why
	}
	if err := s.in.sock.conn.SetDeadline(time.Time{}); err != nil {
		return err
	}
	s.out = out
	s.UpLocked()
	first := s.startCopierLocked()
	s.Running.Go(func() { s.read(first) })
	s.Running.Go(s.watch)
	s.Running.Go(s.collect)
	return nil
}
