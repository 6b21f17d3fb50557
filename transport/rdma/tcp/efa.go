package tcp

import (
	"errors"
	"fmt"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/reads"
)

// efaState is what the provider efa has beyond TCP. It is zero for tcp.
type efaState struct {
	cards reads.Cards

	// Guarded by Provider.mu.
	rings map[rdma.RegionID]reads.Region // the regions that the cards have accepted
	met   map[string]reads.Peer          // by name; they outlive sessions, so that an idle link wakes quickly
}

// ListenEFA starts the provider efa, and takes over the cards. Only KVFerry's own packages can open those: programs
// ask for the provider in node.Config.
func ListenEFA(c Config, cards reads.Cards) (*Provider, error) {
	p, err := start("efa", c, efaState{cards: cards, rings: map[rdma.RegionID]reads.Region{}, met: map[string]reads.Peer{}})
	if err != nil {
		return nil, errors.Join(err, cards.Close())
	}
	return p, nil
}

// withCards runs work without a lock, and makes Close wait for it. It does nothing for tcp, or once Close has begun.
func (p *Provider) withCards(work func()) {
	p.mu.Lock()
	if p.cards == nil || p.core.Closed {
		p.mu.Unlock()
		return
	}
	p.core.Running.Add(1)
	p.mu.Unlock()
	defer p.core.Running.Done()
	work()
}

// addRing offers a new region to the cards, and tells the peers if they accept it. The descriptor of a refused ring says so,
// because its pairs are slower than their provider's name suggests.
func (p *Provider) addRing(d *rdma.Descriptor, m *rdma.Memory) {
	ring := p.cards.Register(m)
	if ring == nil && m.Pinned() {
		d.Opaque = []byte(reads.Refused)
	}
	if ring == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rings[d.Region] = ring
	for _, s := range p.core.Sessions {
		if !s.listedRings {
			continue
		}
		err := s.conns[0].enqueue(head{kind: kindRing, status: statusLanded, number: uint64(d.Region)})
		if err != nil {
			s.FailLocked(p.core.Wrap(err))
		}
		provider.Wake(s.conns[0].wake)
	}
}

// removeRing takes a region from the cards. Peers need not know, because they get no further grant for it.
func (p *Provider) removeRing(id rdma.RegionID) error {
	p.mu.Lock()
	ring := p.rings[id]
	delete(p.rings, id)
	p.mu.Unlock()
	if ring == nil {
		return nil
	}
	return ring.Close()
}

// remember replaces a peer's cards of an earlier session. The new ones have taken over their address handles.
func (p *Provider) remember(name string, peer reads.Peer) {
	p.mu.Lock()
	earlier := p.met[name]
	p.met[name] = peer
	p.mu.Unlock()
	if earlier != nil {
		earlier.Close()
	}
}

var _ reads.Forgetter = (*Provider)(nil)

// Forget frees what efa keeps for a peer that is gone, unless that peer has a session. It does not block.
func (p *Provider) Forget(peer string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	gone := p.met[peer]
	if gone == nil || p.core.Sessions[peer] != nil || p.core.Closed {
		return
	}
	delete(p.met, peer)
	p.core.Running.Go(gone.Close)
}

// stuckLocked lists a peer's grants into which a card may still read.
func (p *Provider) stuckLocked(peer string) (open []rdma.OpenGrant) {
	if p.cards == nil {
		return nil
	}
	for _, g := range p.grants {
		if g.Peer == peer && g.stuck.Load() {
			open = append(open, rdma.OpenGrant{Grant: g.ID, Reason: reads.ErrStuck.Error()})
		}
	}
	return open
}

// closeCards ends Close, when no goroutine of the provider runs any more.
func (p *Provider) closeCards() error {
	if p.cards == nil {
		return nil
	}
	err := p.cards.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, g := range p.grants {
		if g.stuck.Load() {
			return errors.Join(err, fmt.Errorf("efa: grant %s: %w", g.ID, reads.ErrStuck))
		}
	}
	return err
}
