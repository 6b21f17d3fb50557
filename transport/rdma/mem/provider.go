package mem

import (
	"context"
	"maps"
	"slices"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// Provider is one node's attachment to a Network.
type Provider struct {
	net      *Network
	name     string
	endpoint string

	// Guarded by net.mu.
	core   provider.Table[*session]
	grants map[rdma.GrantID]*grant
}

var _ rdma.Provider = (*Provider)(nil)

type grant struct {
	*provider.Target
	revoked bool // Revoke left it open because of Config.RevokeDelay
	closed  bool // no further copy may start under it
	landing int  // writes that are being copied under it
}

// Name returns "mem".
func (p *Provider) Name() string { return "mem" }

// Endpoint identifies the provider within its network.
func (p *Provider) Endpoint() []byte { return []byte(p.endpoint) }

// Register implements rdma.Provider.
func (p *Provider) Register(m *rdma.Memory) (rdma.Descriptor, error) { return p.core.Register(m) }

// Deregister implements rdma.Provider.
func (p *Provider) Deregister(id rdma.RegionID) error { return p.core.Deregister(id) }

// Grant implements rdma.Provider.
func (p *Provider) Grant(g rdma.Grant) error {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	t, err := p.core.NewTargetLocked(g, p.grants[g.ID] != nil)
	if err == nil {
		p.grants[g.ID] = &grant{Target: t}
	}
	return err
}

// Revoke closes a grant. A write that is landing under it stops within chunkBytes, and then
// Revoked follows. If Config.RevokeDelay leaves the grant open, Revoke emits Revoked at once,
// with Closed false. A second Revoked follows when the grant closes.
func (p *Provider) Revoke(id rdma.GrantID) {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	g := p.grants[id]
	if g == nil {
		p.core.Emit(rdma.Revoked{Grant: id, Closed: true})
		return
	}
	s, delay := p.core.Sessions[g.Peer], p.net.config.RevokeDelay
	if delay == 0 || s == nil || s.State == provider.Connecting {
		p.closeGrantLocked(g)
		return
	}
	g.revoked = true
	p.core.Emit(rdma.Revoked{Grant: id})
	if s.State == provider.Up {
		p.core.After(delay, func() {
			if s.State == provider.Up && !g.closed {
				p.closeGrantLocked(g)
			}
		})
	}
}

func (p *Provider) closeGrantLocked(g *grant) {
	g.closed = true
	p.net.whenLocked(func() bool { return g.landing == 0 }, func() {
		if p.grants[g.ID] == g {
			delete(p.grants, g.ID)
			p.core.Regions.UseTargets(&g.Grant, -1)
		}
		p.core.Emit(rdma.Revoked{Grant: g.ID, Closed: true})
	})
}

// Fence ends a session. Each write that is being copied stops within chunkBytes, and then
// Fenced follows.
func (p *Provider) Fence(id rdma.SessionID) {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	if s, ok := p.core.BeginFenceLocked(id); ok {
		p.removeLocked(s, func() { p.core.FencedLocked(id) })
	}
}

// removeLocked removes a fenced session once it copies nothing in either direction. It then
// closes the grants that Revoke left open, and calls done.
func (p *Provider) removeLocked(s *session, done func()) {
	for _, w := range s.late {
		w.stopTimer()
	}
	p.net.whenLocked(func() bool { return len(s.active) == 0 && s.landing == 0 }, func() {
		p.core.RemoveLocked(s)
		for _, id := range slices.SortedFunc(maps.Keys(p.grants), rdma.GrantID.Compare) {
			if g := p.grants[id]; g != nil && g.revoked && !g.closed && g.Peer == s.ID.Peer {
				p.closeGrantLocked(g)
			}
		}
		done()
	})
}

// Poll implements rdma.Provider.
func (p *Provider) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	return p.core.Events.Poll(ctx, evs)
}

// Close fences all sessions and waits until no more bytes move.
func (p *Provider) Close() (err error) {
	p.net.mu.Lock()
	if !p.core.Closed {
		err = p.core.BeginCloseLocked()
		p.net.providers = slices.DeleteFunc(p.net.providers, func(other *Provider) bool { return other == p })
		for _, s := range p.core.SortedLocked() {
			p.core.Running.Add(1)
			p.removeLocked(s, p.core.Running.Done)
		}
	}
	p.net.mu.Unlock()
	p.core.Running.Wait()
	p.core.Events.Close()
	return err
}
