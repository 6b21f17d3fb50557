package efa

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"

	"kvferry/transport/rdma/verbs"
	"kvferry/transport/reads"
)

var errClosed = errors.New("the peer or the region is closed")

// remote is another host's card. All peers that name it share it.
type remote struct {
	gid     gid
	handles []atomic.Pointer[handle] // by local card
	making  []sync.Mutex             // by local card; delays only those that need the same missing handle
	peers   int                      // guarded by Cards.mu
}

// peer implements reads.Peer.
type peer struct {
	owner    *Cards
	greeting greeting
	remotes  []*remote       // one for each of the greeting's cards
	taken    []chan struct{} // by local card: an element for each queue pair that reads from this peer

	inUse  sync.RWMutex // shared by the calls that use handles, so that Close waits for them
	closed bool
}

// Meet implements reads.Cards.
func (c *Cards) Meet(greeting []byte) (reads.Peer, error) {
	g, err := parseGreeting(greeting)
	if err != nil {
		return nil, fmt.Errorf("the peer's greeting: %w", err)
	}
	p := &peer{owner: c, greeting: g}
	for range c.cards {
		p.taken = append(p.taken, make(chan struct{}, queuesPerPeer))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, row := range g.cards {
		r := c.remotes[row.GID]
		if r == nil {
			r = &remote{gid: row.GID, handles: make([]atomic.Pointer[handle], len(c.cards)), making: make([]sync.Mutex, len(c.cards))}
			c.remotes[r.gid] = r
		}
		r.peers++
		p.remotes = append(p.remotes, r)
	}
	c.peers[p] = true
	return p, nil
}

// Prepare joins every local card to every card of the peer, because any ring may read from any other.
func (p *peer) Prepare(ctx context.Context) error {
	p.inUse.RLock()
	defer p.inUse.RUnlock()
	if p.closed {
		return errClosed
	}
	return inParallel(p.owner.cards, func(_ int, x *card) error {
		for _, r := range p.remotes {
			if err := r.prepare(ctx, x); err != nil {
				return fmt.Errorf("address handle for %v: %w", netip.AddrFrom16(r.gid), advise(err))
			}
		}
		x.stock()
		return nil
	})
}

func (r *remote) prepare(ctx context.Context, x *card) error {
	r.making[x.index].Lock()
	defer r.making[x.index].Unlock()
	if r.handles[x.index].Load() != nil {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	h, err := x.newHandle(r.gid)
	if errors.Is(err, syscall.ENOMEM) {
		return fmt.Errorf("%w: the NIC has run out of address handles; it needs one for each NIC of each peer host, so give those hosts fewer NICs in rdma-device", err)
	}
	if err != nil {
		return err
	}
	r.handles[x.index].Store(h)
	return nil
}

func (p *peer) Close() {
	p.inUse.Lock()
	defer p.inUse.Unlock()
	if p.closed {
		return
	}
	p.closed = true
	unused := p.owner.remove(p)
	err := inParallel(p.owner.cards, func(i int, x *card) (err error) {
		x.trim()
		for _, r := range unused {
			if h := r.handles[i].Load(); h != nil {
				err = errors.Join(err, x.destroyHandle(h))
			}
		}
		return err
	})
	if err != nil {
		p.owner.logf(verbs.Warn, "an EFA NIC keeps the address handles of a former peer: %v", err)
	}
}

// remove forgets a peer, and returns its cards that no other peer names.
func (c *Cards) remove(p *peer) (unused []*remote) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.peers, p)
	for _, r := range p.remotes {
		r.peers--
		if r.peers == 0 {
			delete(c.remotes, r.gid)
			unused = append(unused, r)
		}
	}
	return unused
}
