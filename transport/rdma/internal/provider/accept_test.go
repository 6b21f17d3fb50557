package provider

import (
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"kvferry/transport/rdma"
)

const testLimit = 2

// server is a minimal provider on node "b". It accepts connections from peer "a". A hello is
// one byte: the generation number.
type server struct {
	Table[*Session]
	t       *testing.T
	address string
	routed  chan struct{}
	adopted int
}

func newServer(t *testing.T) *server {
	l, address, err := ListenTCP("127.0.0.1:0", "127.0.0.1", 0)
	if err != nil {
		t.Fatal(err)
	}
	s := &server{t: t, address: address, routed: make(chan struct{}, 16)}
	s.Init(&sync.Mutex{}, Options{Name: "test", HandshakeTimeout: time.Hour})
	s.Serve(l, testLimit, func(conn net.Conn) {
		var number [1]byte
		_, err := conn.Read(number[:])
		s.Route(conn, &Hello[*Session]{
			Session: generation(number[0]), To: "b", Close: func() { conn.Close() },
			AdoptLocked: func(*Session) error { s.adopted++; return conn.Close() },
		}, err)
		s.routed <- struct{}{}
	})
	t.Cleanup(s.close)
	return s
}

func generation(n byte) rdma.SessionID {
	return rdma.SessionID{Peer: "a", Generation: rdma.Generation{Number: uint64(n)}}
}

func (s *server) close() {
	s.mu.Lock()
	_ = s.BeginCloseLocked()
	s.mu.Unlock()
	s.Running.Wait()
}

// dial connects. If there is a hello, it sends it and waits until it has been routed.
func (s *server) dial(hello ...byte) net.Conn {
	conn, err := net.Dial("tcp", s.address)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { conn.Close() })
	if len(hello) > 0 {
		if _, err := conn.Write(hello); err != nil {
			s.t.Fatal(err)
		}
		<-s.routed
	}
	return conn
}

// connect adds a listening session and returns how many connections it adopted.
func (s *server) connect(n byte) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	session := &Session{}
	s.AddLocked(session, rdma.Connection{Session: generation(n), Self: "b"}, func() {})
	s.AwaitDialerLocked(session)
	return s.adopted
}

func wantClosed(t *testing.T, conn net.Conn) {
	t.Helper()
	_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("got %v, want EOF", err)
	}
}

func TestTheOldestConnectionWithoutASessionIsEvicted(t *testing.T) {
	for name, hello := range map[string][]byte{"idle": nil, "parked": {1}} {
		t.Run(name, func(t *testing.T) {
			s := newServer(t)
			oldest := s.dial(hello...)
			for range testLimit {
				s.dial(hello...)
			}
			wantClosed(t, oldest)
			if got, want := s.connect(1), testLimit*len(hello); got != want {
				t.Errorf("adopted %d connections, want %d", got, want)
			}
		})
	}
}

func TestFenceClosesOnlyTheParkedConnectionsOfFencedGenerations(t *testing.T) {
	s := newServer(t)
	fenced := s.dial(1)
	s.dial(2)
	s.Fence(generation(1))
	wantClosed(t, fenced)
	wantClosed(t, s.dial(1))
	if got := s.connect(2); got != 1 {
		t.Errorf("adopted %d connections, want 1", got)
	}
}

func TestCloseClosesConnectionsWithoutASession(t *testing.T) {
	s := newServer(t)
	idle, parked := s.dial(), s.dial(1)
	s.close()
	wantClosed(t, idle)
	wantClosed(t, parked)
}
