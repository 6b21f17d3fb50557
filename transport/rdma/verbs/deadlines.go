package verbs

import (
	"fmt"
	"math/rand/v2"
	"time"

	"kvferry/transport/rdma/internal/provider"
)

// watch periodically enforces the session's deadlines and offers lost stripes again.
func (s *session) watch() {
	t := time.NewTicker(watchEvery)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-s.Context.Done():
			return
		}
		s.check(time.Now())
	}
}

func (s *session) check(now time.Time) {
	s.provider.mu.Lock()
	defer s.provider.mu.Unlock()
	s.overdueLocked(now)
	offers := s.dueLocked(now)
	if len(offers) == 0 {
		return
	}
	s.offering = true
	s.Running.Go(func() { // so that a hung device cannot delay the deadline checks
		for _, i := range offers {
			s.offer(i)
		}
		s.provider.mu.Lock()
		defer s.provider.mu.Unlock()
		s.offering = false
	})
}

// overdueLocked aborts stalled stripes, and ends the session if any other deadline has passed.
func (s *session) overdueLocked(now time.Time) {
	cfg := &s.provider.config
	for _, st := range s.stripes {
		switch idle := now.Sub(st.moved) > cfg.StallTimeout; {
		case st.ending && st.started && len(st.chunks) > 0 && now.Sub(st.lost) > cfg.drain+cfg.DestroyTimeout:
			s.FailLocked(fmt.Errorf("verbs: %s: a failed queue pair with writes in flight was not destroyed within %v: %w", st.card.name(), cfg.drain+cfg.DestroyTimeout, st.why))
		case len(st.chunks) > 0 && idle:
			st.abortLocked(fmt.Errorf("verbs: %s: nothing completed within %v", st.card.name(), cfg.StallTimeout))
		case st.live && st.sent == st.credit && idle: // out of credits with nothing in flight
			st.abortLocked(fmt.Errorf("verbs: %s: the peer posted no receive within %v", st.card.name(), cfg.StallTimeout))
		}
	}
	for _, st := range s.offers {
		if s.State == provider.Up && now.Sub(st.offered) > cfg.HandshakeTimeout {
			s.FailLocked(fmt.Errorf("verbs: the peer was offered a stripe, and did not answer within %v", cfg.HandshakeTimeout))
			break
		}
	}
	for _, x := range s.unconfirmed {
		if now.Sub(x.since) > cfg.GoneTimeout {
			s.FailLocked(fmt.Errorf("verbs: a stripe was lost, and the peer did not confirm within %v that its end is destroyed: %w", cfg.GoneTimeout, x.why))
			break
		}
	}
	for e, since := range s.closing {
		if now.Sub(since) > cfg.GoneTimeout {
			s.FailLocked(fmt.Errorf("verbs: the peer has ended its writes under grant %s, and the device did not report all arrivals within %v", e.ID, cfg.GoneTimeout))
			break
		}
	}
}

// dueLocked returns the stripes to offer again, or none while earlier offers are still being
// made.
func (s *session) dueLocked(now time.Time) (offers []int) {
	if s.State != provider.Up || s.offering {
		return nil
	}
	for i := range s.wanted {
		x := &s.wanted[i]
		switch {
		case x.stripe != nil:
			if x.pause > restoreFirst && now.Sub(x.settled) > restoreMost {
				x.pause = restoreFirst
			}
		case !x.offered && now.After(x.due) && s.provider.cards[x.from].down == "":
			x.offered = true
			offers = append(offers, i)
			s.pending++
		}
	}
	return offers
}

// backOffLocked marks the stripe as missing, and schedules its next offer with backoff and
// jitter.
func (w *want) backOffLocked(now time.Time) {
	w.stripe, w.offered = nil, false
	w.due = now.Add(w.pause/2 + rand.N(w.pause))
	w.pause = min(2*w.pause, restoreMost)
}
