package harness

import (
	"context"
	"sync"
	"time"

	"kvferry/transport/rdma"
)

// Sessions counts the sessions of a provider that are not fenced, by peer.
type Sessions struct {
	rdma.Provider
	mu   sync.Mutex
	Open map[string]int
	Most int
	Made int
}

func (s *Sessions) Connect(c rdma.Connection) error {
	s.mu.Lock()
	s.Made++
	s.Open[c.Session.Peer]++
	s.Most = max(s.Most, s.Open[c.Session.Peer])
	s.mu.Unlock()
	return s.Provider.Connect(c)
}

func (s *Sessions) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	n, err := s.Provider.Poll(ctx, evs)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ev := range evs[:n] {
		if f, ok := ev.(rdma.Fenced); ok {
			s.Open[f.Session.Peer]--
		}
	}
	return n, err
}

// SlowRevoker answers Revoke a second late.
type SlowRevoker struct {
	rdma.Provider
	mu   sync.Mutex
	open int
}

// SlowRevoke returns a provider that closes grants a second late.
func SlowRevoke(p rdma.Provider) *SlowRevoker { return &SlowRevoker{Provider: p} }

// Pending returns how many grants wait to be closed.
func (s *SlowRevoker) Pending() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open
}

func (s *SlowRevoker) Revoke(id rdma.GrantID) {
	s.mu.Lock()
	s.open++
	s.mu.Unlock()
	time.AfterFunc(time.Second, func() {
		s.mu.Lock()
		s.open--
		s.mu.Unlock()
		s.Provider.Revoke(id)
	})
}

// WatchClose wraps a provider. Its Close method closes the provider and then the channel Closed.
type WatchClose struct {
	rdma.Provider
	Closed chan struct{}
	once   sync.Once
}

func (w *WatchClose) Close() error {
	err := w.Provider.Close()
	w.once.Do(func() { close(w.Closed) })
	return err
}

// Spy counts the grants in force.
type Spy struct {
	rdma.Provider
	mu     sync.Mutex
	Grants map[rdma.GrantID]bool
}

func (s *Spy) Grant(g rdma.Grant) error {
	err := s.Provider.Grant(g)
	if err == nil {
		s.mu.Lock()
		s.Grants[g.ID] = true
		s.mu.Unlock()
	}
	return err
}

func (s *Spy) Revoke(id rdma.GrantID) {
	s.mu.Lock()
	delete(s.Grants, id)
	s.mu.Unlock()
	s.Provider.Revoke(id)
}

// Open returns how many grants are in force.
func (s *Spy) Open() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.Grants)
}
