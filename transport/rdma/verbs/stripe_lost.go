package verbs

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"kvferry/transport/rdma/verbs/control"
)

// goneLocked removes a destroyed stripe and notifies the peer. Its unfinished chunks wait until
// the peer has destroyed its end too.
func (st *stripe) goneLocked() {
	s := st.session
	s.stripes = slices.DeleteFunc(s.stripes, func(x *stripe) bool { return x == st })
	if s.EndedLocked() {
		return
	}
	now := time.Now()
	if st.ready {
		s.provider.config.Log(Warn, fmt.Sprintf("session with %s: stripe %d on %s is lost: %v", s.ID.Peer, st.number, st.card.name(), st.why))
	}
	s.sendLocked(&control.Frame{Body: &control.Frame_Gone{Gone: &control.Gone{Stripe: st.number, Reason: reason(st.why), Arrived: st.arrived}}})
	x := &unconfirmed{since: now, why: st.why, landed: st.landed}
	for _, c := range st.chunks {
		c.write.inFlight--
		c.write.lost++
		x.chunks = append(x.chunks, *c)
	}
	if st.ready { // otherwise nothing was sent on it, and the peer may have no end to destroy
		s.unconfirmed[st.number] = x
	}
	if st.peerGone {
		s.retryChunksLocked(st.number, st.peerHas)
	}
	for _, c := range x.chunks {
		s.settleLocked(c.write) // a quiesced write does not wait for the peer
	}
	s.reviewLocked()
}

// lostLocked takes note of a started stripe that is being aborted.
func (st *stripe) lostLocked() {
	s := st.session
	if s.Dial {
		t := st.trial()
		t.backOff(st.lost, rand.Float64())
		if st.ready {
			t.ready, t.lost = t.ready-1, true
		} else {
			t.trying--
		}
	}
	if st.ready {
		s.loss = st.why
		for _, e := range []sidePort{{localSide, st.card.index}, {remoteSide, st.rail}} {
			s.whyNot[e] = reason(st.why)
		}
		s.doubtLocked()
	} else {
		s.unreachableLocked(st.card.index, st.rail, st.why)
	}
	s.assignTracksLocked(st.lost)
}

// retryChunksLocked requeues a lost stripe's chunks once both its ends are destroyed. If the
// peer's arrival count is below this side's count of landed chunks, the missing arrivals will
// never be reported. The session then ends, so that the senders write again after the fence.
func (s *session) retryChunksLocked(stripe uint32, arrived uint64) {
	x := s.unconfirmed[stripe]
	if x == nil {
		return
	}
	delete(s.unconfirmed, stripe)
	if arrived < x.landed {
		s.FailLocked(fmt.Errorf("verbs: the peer counted %d of the %d arrivals that landed on a lost stripe: %w", arrived, x.landed, x.why))
		return
	}
	for _, c := range x.chunks {
		c.write.lost--
		s.requeueLocked(&c)
		if t := c.write.target; t.revoked {
			s.closeLocked(t)
		}
	}
}

// requeueLocked returns a chunk to its write, to be sent again.
func (s *session) requeueLocked(c *chunk) {
	w := c.write
	if s.live[w.sequence] != w {
		return // the write has completed
	}
	w.spans = append(w.spans, c.span)
	if w.stop == nil {
		w.track.pushLocked(w)
	}
	s.settleLocked(w)
}
