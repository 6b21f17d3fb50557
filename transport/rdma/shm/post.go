package shm

import (
	"errors"
	"slices"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

var errQuiesced = errors.New("shm: the tag was quiesced")

// Post implements rdma.Provider.
func (p *Provider) Post(id rdma.SessionID, ws []*rdma.Write) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	s, err := p.core.PostLocked(id, ws)
	if err != nil {
		return err
	}
	for _, w := range ws {
		x := &write{Write: w, bytes: w.Bytes(), sources: p.core.SourcesLocked(w)}
		x.slot = assign(w, s.live, s.out.slots())
		if x.slot == len(s.copiers) {
			s.startCopierLocked()
		}
		s.live = append(s.live, x)
		s.copiers[x.slot].queue.Push(w.Tag, x)
		provider.Wake(s.copiers[x.slot].wake)
	}
	return nil
}

// assign returns the slot of the copier that is to carry out w. live lists the incomplete writes.
//
// The writes of a grant share a copier, so they land in order and one thread counts their arrivals.
// So do writes that begin in one region, which belongs to one receiving rank. Any other write goes
// to the first of the copiers with the fewest writes.
func assign(w *rdma.Write, live []*write, slots int) int {
	var load [copiersMax]int
	rank := -1
	for _, other := range live {
		if other.Grant == w.Grant {
			return other.slot
		}
		if len(w.Copies) > 0 && len(other.Copies) > 0 && other.Copies[0].Target.Region == w.Copies[0].Target.Region {
			rank = other.slot
		}
		load[other.slot]++
	}
	if rank >= 0 {
		return rank
	}
	return slices.Index(load[:slots], slices.Min(load[:slots]))
}

// Quiesce cancels the writes of a tag that have not begun. The others finish without the peer's
// help.
func (p *Provider) Quiesce(tag rdma.Tag) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.core.Sessions {
		for _, w := range slices.Clone(s.live) {
			if w.Tag == tag && !w.begun && w != s.copiers[w.slot].current {
				s.completeLocked(w, rdma.NotPosted, errQuiesced)
			}
		}
	}
	p.core.QuiesceLocked(tag)
}

// completeLocked completes a write whose source is no longer read.
func (s *session) completeLocked(w *write, o rdma.Outcome, why error) {
	w.ended = true // it may still be in the queue
	i := slices.Index(s.live, w)
	s.live = slices.Delete(s.live, i, i+1)
	s.CompleteLocked(w.Write, o, why, provider.SingleArrival(o))
}
