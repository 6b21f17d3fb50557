package shm

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/transport/rdma"
)

// grant is a local grant that is not yet closed.
type grant struct {
	rdma.Grant
	lists   lists
	revoked bool // no new copy can begin
	left    bool // a Revoked event reported the grant as open, so a second event must follow
}

// granted is the table space that the grants to one peer use.
type granted struct {
	grants int
	bytes  uint64
}

// Grant implements rdma.Provider.
func (p *Provider) Grant(g rdma.Grant) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.core.CheckGrantLocked(g.ID, p.grants[g.ID] != nil); err != nil {
		return err
	}
	if err := g.Check(p.core.Regions.Length); err != nil {
		return err
	}
	e := &grant{Grant: g, lists: listsOf(&g)}
	sum := p.granted[g.Peer]
	sum.grants++
	sum.bytes += e.lists.bytes
	if sum.grants > grantsMax || sum.bytes > describedMax || e.lists.bytes > descriptionMax {
		return fmt.Errorf("shm: grant %s has a description of %d bytes, want at most %d; peer %s would have %d grants and %d bytes, want at most %d and %d",
			g.ID, e.lists.bytes, descriptionMax, g.Peer, sum.grants, sum.bytes, grantsMax, uint64(describedMax))
	}
	if s := p.core.Sessions[g.Peer]; s != nil && s.in != nil && !s.EndedLocked() {
		if err := s.in.installLocked(e); err != nil {
			if !errors.Is(err, errHandOver) {
				return err
			}
			// Only the session has failed. The next generation installs the grant.
			s.FailLocked(err)
		}
	}
	p.core.Regions.UseTargets(&e.Grant, 1)
	p.granted[g.Peer] = sum
	p.grants[g.ID] = e
	return nil
}

// Revoke closes a grant. Revoked follows when the peer's current copy ends, or after
// CopyTimeout.
func (p *Provider) Revoke(id rdma.GrantID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := p.grants[id]
	if g == nil || p.core.Closed { // bytes may land until Close returns
		p.core.Emit(rdma.Revoked{Grant: id, Closed: g == nil})
		return
	}
	g.revoked = true
	for _, in := range p.inbound[g.Peer] {
		in.clearLocked(g)
	}
	if p.closeLocked(g) {
		p.core.Emit(rdma.Revoked{Grant: id, Closed: true})
		return
	}
	p.core.Running.Go(func() {
		p.awaitCopy(func() bool { return p.grants[id] != g || p.closeLocked(g) })
		p.mu.Lock()
		defer p.mu.Unlock()
		closed := p.grants[id] != g || p.closeLocked(g)
		g.left = !closed
		p.core.Emit(rdma.Revoked{Grant: id, Closed: closed})
	})
}

// closeLocked removes a revoked grant, or reports false if the peer is still copying under it.
func (p *Provider) closeLocked(g *grant) bool {
	for _, in := range p.inbound[g.Peer] {
		if in.holdsLocked(g) {
			return false
		}
	}
	for _, in := range p.inbound[g.Peer] {
		in.forgetLocked(g)
	}
	delete(p.grants, g.ID)
	p.core.Regions.UseTargets(&g.Grant, -1)
	sum := p.granted[g.Peer]
	sum.grants--
	if sum.grants == 0 {
		delete(p.granted, g.Peer)
		return true
	}
	sum.bytes -= g.lists.bytes
	p.granted[g.Peer] = sum
	return true
}

// awaitCopy polls until over() returns true or CopyTimeout has passed. It takes the mutex for
// each call.
func (p *Provider) awaitCopy(over func() bool) {
	deadline := time.Now().Add(p.config.CopyTimeout)
	for pause := time.Duration(copyPauseMin); ; pause = min(2*pause, copyPauseMax) {
		p.mu.Lock()
		done := over()
		p.mu.Unlock()
		if done || time.Now().After(deadline) {
			return
		}
		time.Sleep(pause)
	}
}

// openLocked lists the grants under which a fenced generation of the peer is still copying.
func (p *Provider) openLocked(peer string) (open []rdma.OpenGrant) {
	for _, in := range p.inbound[peer] {
		if !in.ended {
			continue
		}
		for _, g := range in.heldLocked() {
			open = append(open, rdma.OpenGrant{Grant: g.ID, Reason: in.openReason()})
		}
	}
	return open
}

// watch waits for the copies that outlasted a fence, then closes the revoked grants.
func (p *Provider) watch(in *inbound) {
	for {
		select {
		case <-time.After(stoppedPause):
		case <-p.core.Context.Done():
			return // Close checks one last time
		}
		p.mu.Lock()
		if len(in.heldLocked()) == 0 {
			p.dropInboundLocked(in)
			p.closeRevokedLocked(in.session.Peer)
			p.mu.Unlock()
			return
		}
		p.mu.Unlock()
	}
}

// dropInboundLocked releases a generation that can no longer write.
func (p *Provider) dropInboundLocked(in *inbound) {
	peer := in.session.Peer
	p.inbound[peer] = slices.DeleteFunc(p.inbound[peer], func(other *inbound) bool { return other == in })
	if len(p.inbound[peer]) == 0 {
		delete(p.inbound, peer)
	}
	in.releaseLocked()
}

// closeRevokedLocked closes the peer's revoked grants that are no longer in use.
func (p *Provider) closeRevokedLocked(peer string) {
	for _, g := range p.grants {
		if g.Peer == peer && g.revoked && p.closeLocked(g) && g.left {
			p.core.Emit(rdma.Revoked{Grant: g.ID, Closed: true})
		}
	}
}
