package mem

import (
	"errors"
	"math"
	"slices"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// chunkBytes is how much is copied between checks of the grant and the session. A write
// that is being copied therefore delays Revoked or Fenced by one chunk at most.
const chunkBytes = 1 << 20

// admitLocked returns the grant of an incoming write, if it covers the write.
func (s *session) admitLocked(w *rdma.Write) (*grant, error) {
	g := s.owner.grants[w.Grant]
	switch {
	case g == nil:
		return nil, provider.ErrUnknownGrant
	case g.Peer != s.ID.Peer:
		return nil, provider.ErrForeignGrant
	}
	if g.Permit.CoversAll("target", w.Copies) != nil {
		return nil, provider.ErrOutsideGrant
	}
	return g, nil
}

// refuse emits Stale for an incoming write, and returns the error for its sender.
func (s *session) refuse(reason error) error {
	err := s.owner.core.Wrap(reason)
	s.owner.core.Emit(rdma.Stale{Peer: s.ID.Peer, Reason: err.Error()})
	return err
}

func (p *Provider) observe(w *write, source bool) {
	if observe := p.net.config.Observe; observe != nil {
		observe(w.Write, p.name, source)
	}
}

// landLocked copies up to limit bytes of an incoming write, and emits Arrived if that is
// all of it. It releases the mutex during each chunk. The caller must then run the waiters.
func (s *session) landLocked(w *write, g *grant, limit uint64) (rdma.Outcome, error) {
	var at provider.Cursor
	landed := uint64(0)
	for at.Next(w.Copies) {
		switch {
		// A late write has already left its sender, so a disconnect does not stop it.
		case s.State == provider.Fencing, s.EndedLocked() && w.injected.Late <= 0, landed == limit:
			return provider.Interrupted(landed > 0), errors.New("mem: the session ended before the write had landed")
		case g.closed:
			return rdma.Refused, s.refuse(errors.New("the grant was revoked"))
		case landed == 0:
			s.owner.observe(w, false)
		}
		s.landing++
		g.landing++
		s.owner.net.mu.Unlock()
		landed += w.copyTo(g, &at, min(chunkBytes, limit-landed))
		s.owner.net.mu.Lock()
		s.landing--
		g.landing--
	}
	s.owner.core.Emit(rdma.Arrived{Grant: g.ID, Generation: s.ID.Generation, Arrival: rdma.Arrival{Count: 1}, Bytes: landed})
	return rdma.Landed, nil
}

// copyTo copies up to limit bytes from the cursor on, and returns how many it copied.
func (w *write) copyTo(g *grant, at *provider.Cursor, limit uint64) (copied uint64) {
	var source, target []byte
	for current := -1; copied < limit && at.Next(w.Copies); {
		if at.Copy != current {
			current = at.Copy
			source, target = w.sources[current], g.Memory[w.Copies[current].Target.Region]
		}
		n := min(at.Bytes, limit-copied)
		copy(target[at.Target:][:n], source[at.Source:][:n])
		at.Skip(n)
		copied += n
	}
	return copied
}

// landLateLocked takes a snapshot of an incoming write and lands it after Fate.Late.
func (s *session) landLateLocked(w *write, g *grant) {
	posted := *w.Write // the sender may reuse the write and its source after the completion
	posted.Copies = slices.Clone(w.Copies)
	late, regions := &write{Write: &posted, injected: w.injected}, map[rdma.RegionID][]byte{}
	for i, source := range w.sources {
		id := w.Copies[i].Source.Region
		if regions[id] == nil {
			regions[id] = slices.Clone(source)
		}
		late.sources = append(late.sources, regions[id])
	}
	s.late = append(s.late, late)
	late.stopTimer = s.owner.core.After(w.injected.Late, func() {
		s.late = slices.DeleteFunc(s.late, func(other *write) bool { return other == late })
		_, _ = s.landLocked(late, g, math.MaxUint64)
		s.owner.net.runWaitersLocked()
	})
}
