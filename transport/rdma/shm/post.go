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
		s.live = append(s.live, x)
		s.queue.Push(w.Tag, x)
	}
	provider.Wake(s.wake)
	return nil
}

// Quiesce cancels the writes of a tag that have not begun. The others finish without the peer's
// help.
func (p *Provider) Quiesce(tag rdma.Tag) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.core.Sessions {
		for _, w := range slices.Clone(s.live) {
			if w.Tag == tag && !w.begun && w != s.current {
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
