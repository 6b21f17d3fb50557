// Package tcp is a software one-sided write over TCP: the receiving process checks
// every frame against its grants and reads it straight into the destination
// memory. A frame lists strided patterns, never rows; its payload goes from the
// source memory to the socket by writev and from the socket to the destination by
// readv, with no buffer of this process between.
//
// # Connections
//
// A session has several connections (stripes). Each has a reader and a writer of
// its own. Writes are cut into frames; a free stripe takes the next frame of the
// next tag. The window bounds what a stripe has sent without an ack. When one
// connection fails the session is over: what has begun is unknown.
//
// # What stops
//
// Payload enters granted memory only by a read system call that does not wait,
// made while the grant is held open. Revoke takes the grant from them, so it waits
// for a read that is executing and for nothing else; the rest of the frame goes to
// a discard buffer and is refused. Quiesce likewise waits for a write system call
// that is executing; the rest of the frame is padded with zeros and marked, so the
// receiver does not count it. Fence wakes the goroutines, which then wait for
// nobody, waits for them, and closes the sockets.
//
// The lock of a provider may be held when that of a session is taken, and that when
// a connection's reading is; grants' locks are taken last, alone.
package tcp

import (
	"context"
	"fmt"
	"sync"

	"kvferry/internal/provider"
	"kvferry/transport/rdma"
)

// Provider is one process's side. It listens and dials.
type Provider struct {
	config    Config
	endpoint  []byte
	closeOnce sync.Once

	mu     sync.Mutex
	core   provider.Table[*session]
	grants map[rdma.GrantID]*grant
}

var _ rdma.Provider = (*Provider)(nil)

// grant is a grant in force.
type grant struct {
	*provider.Target

	// landing is held shared during each read system call into the grant's memory.
	landing sync.RWMutex
	closed  bool // guarded by landing: nothing lands any more
}

// Listen starts a provider.
func Listen(c Config) (*Provider, error) {
	if err := c.resolve(); err != nil {
		return nil, err
	}
	l, address, err := provider.ListenTCP(c.Bind, c.AdvertiseHost, c.AdvertisePort)
	if err != nil {
		return nil, fmt.Errorf("tcp: %w", err)
	}
	p := &Provider{config: c, endpoint: []byte(address), grants: map[rdma.GrantID]*grant{}}
	p.core.Init(&p.mu, provider.Options{Name: "tcp", Window: c.WindowWrites, HandshakeTimeout: c.HandshakeTimeout})
	p.core.Serve(l, provider.HandshakesMax, p.greet)
	return p, nil
}

// Name is "tcp".
func (p *Provider) Name() string { return "tcp" }

// Endpoint is the host:port that peers dial.
func (p *Provider) Endpoint() []byte { return p.endpoint }

// Register implements rdma.Provider.
func (p *Provider) Register(m *rdma.Memory) (rdma.Descriptor, error) { return p.core.Register(m) }

// Deregister implements rdma.Provider.
func (p *Provider) Deregister(id rdma.RegionID) error { return p.core.Deregister(id) }

// Grant installs a grant.
func (p *Provider) Grant(g rdma.Grant) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	t, err := p.core.NewTargetLocked(g, p.grants[g.ID] != nil)
	if err == nil {
		p.grants[g.ID] = &grant{Target: t}
	}
	return err
}

// Revoke closes a grant. It waits, not here, for the reads that are executing.
func (p *Provider) Revoke(id rdma.GrantID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.grants[id]
	if e == nil || p.core.Closed { // Close fences everything
		p.core.Emit(rdma.Revoked{Grant: id, Closed: true})
		return
	}
	p.core.Running.Go(func() {
		e.landing.Lock()
		e.closed = true
		e.landing.Unlock()
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.grants[id] == e {
			delete(p.grants, id)
			p.core.Regions.UseTargets(&e.Grant, -1)
		}
		p.core.Emit(rdma.Revoked{Grant: id, Closed: true})
	})
}

// Fence ends a session. Fenced follows when the system calls in progress have returned.
func (p *Provider) Fence(id rdma.SessionID) { p.core.Fence(id) }

// Poll takes events.
func (p *Provider) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	return p.core.Events.Poll(ctx, evs)
}

// Close fences all sessions and waits until no more bytes move.
func (p *Provider) Close() (err error) {
	p.closeOnce.Do(func() {
		p.mu.Lock()
		err = p.core.BeginCloseLocked()
		p.mu.Unlock()
		p.core.Running.Wait()
		p.core.Events.Close()
	})
	return err
}
