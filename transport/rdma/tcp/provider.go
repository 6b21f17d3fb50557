// Package tcp implements rdma.Provider over TCP. The receiver checks each frame against its
// grants and reads it directly into the destination. Frames describe strided patterns rather
// than single rows, and the payload moves by writev and readv without an intermediate buffer.
//
// # Connections
//
// A session has several connections, called stripes, each with a reader and a writer goroutine.
// Writes are cut into frames, and any idle stripe sends the next frame. Writes with different
// rdma.Tag values take turns, one frame at a time. A window bounds each stripe's unacknowledged
// frames. If one connection fails, the session ends and the writes that have begun complete as
// Unknown.
//
// A session comes up with a few stripes, so that a waiting write needs few handshakes. After Widen,
// and once the session is busy, the dialer adds more while the writes go on, within a budget for all
// sessions. It never removes one.
//
// # Stopping writes
//
// Only non-blocking system calls, checksums and, with TLS, memory copies touch registered memory.
// So stopping a write never waits for the peer.
//
// Revoke waits for the current readv, and the rest of that frame is discarded and
// refused. Quiesce waits for the current writev, and the rest of that frame is padded with zeros
// and marked, so that the receiver does not count it. Fence interrupts the goroutines, waits for
// them, and closes the sockets.
//
// # TLS
//
// With Config.TLS, every connection begins with a mutual TLS 1.3 handshake, and the same messages
// follow inside of it. Instead of calling writev and readv, the provider copies one record at a
// time between registered memory and a private buffer. It holds the same locks while it copies, so
// stopping a write works as above. A record is copied to granted memory only after it has been
// authenticated. If a record fails authentication, the session ends and the receiver emits no
// Arrived for that record's frame. Earlier records of the frame may already be in granted memory.
//
// A failed handshake ends the dialer's session with the reason. The listener emits Stale with the
// reason and keeps waiting, so that an unauthenticated connection cannot end a session.
//
// # Locks
//
// The lock order is Provider.mu, session.mu, conn.reading. grant.landing is taken alone.
package tcp

import (
	"context"
	"fmt"
	"sync"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// Provider implements rdma.Provider over TCP.
type Provider struct {
	config    Config
	width     width
	endpoint  []byte
	closeOnce sync.Once

	mu             sync.Mutex
	core           provider.Table[*session]
	grants         map[rdma.GrantID]*grant
	extras, budget int // see budget.go
}

var _ rdma.Provider = (*Provider)(nil)

type grant struct {
	*provider.Target

	// landing is read-locked during each system call or copy that writes the grant's memory.
	landing sync.RWMutex
	closed  bool // guarded by landing: nothing lands any more
}

// Listen starts a provider.
func Listen(c Config) (*Provider, error) {
	w := widthOf(c.Connections)
	if err := c.resolve(); err != nil {
		return nil, err
	}
	l, address, err := provider.ListenTCP(c.Bind, c.AdvertiseHost, c.AdvertisePort)
	if err != nil {
		return nil, fmt.Errorf("tcp: %w", err)
	}
	p := &Provider{config: c, width: w, endpoint: []byte(address), grants: map[rdma.GrantID]*grant{}, budget: budgetFor(openFilesLimit())}
	p.core.Init(&p.mu, provider.Options{Name: "tcp", Window: c.WindowWrites, HandshakeTimeout: c.HandshakeTimeout})
	p.core.Serve(l, provider.HandshakesMax, p.greet)
	return p, nil
}

// Name returns "tcp".
func (p *Provider) Name() string { return "tcp" }

// Endpoint returns the host:port that peers dial.
func (p *Provider) Endpoint() []byte { return p.endpoint }

// Register implements rdma.Provider.
func (p *Provider) Register(m *rdma.Memory) (rdma.Descriptor, error) { return p.core.Register(m) }

// Deregister implements rdma.Provider.
func (p *Provider) Deregister(id rdma.RegionID) error { return p.core.Deregister(id) }

// Grant implements rdma.Provider.
func (p *Provider) Grant(g rdma.Grant) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	t, err := p.core.NewTargetLocked(g, p.grants[g.ID] != nil)
	if err == nil {
		p.grants[g.ID] = &grant{Target: t}
	}
	return err
}

// Revoke closes a grant. Revoked follows when the reads in progress have returned.
func (p *Provider) Revoke(id rdma.GrantID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.grants[id]
	if e == nil || p.core.Closed {
		// An unknown grant counts as closed. Once Close has begun, a known grant is reported as
		// open, because bytes may land in it until Close returns.
		p.core.Emit(rdma.Revoked{Grant: id, Closed: e == nil})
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

// Poll implements rdma.Provider.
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
