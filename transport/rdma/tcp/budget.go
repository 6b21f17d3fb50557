package tcp

import (
	"math"
	"time"

	"golang.org/x/sys/unix"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// The stripes that join a session after it is up are its extras. The extras of all sessions, dialed or accepted, share one
// budget, so that they leave descriptors for the connections that a node cannot do without. A stripe ends only with its
// session. So if a busy session finds the budget spent, the provider asks for a session at rest to be renewed.

// budgetFor returns how many extras a process may have with a limit of open files.
func budgetFor(openFiles uint64) int { return int(min(extrasMost, openFiles/filesPerExtra)) }

// openFilesLimit returns the process's limit of open files, if it can be read.
func openFilesLimit() uint64 {
	var limit unix.Rlimit
	err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)
	if err != nil {
		return math.MaxUint64
	}
	return limit.Cur
}

// share is a session's part of the budget. It is guarded by Provider.mu.
type share struct {
	extras  int       // including one that is connecting
	busyAt  time.Time // when the session last carried another widenBytes
	leaving bool      // it has ended or is to be renewed, so its extras are about to be free
}

func (s *share) rests(now time.Time) bool { return now.Sub(s.busyAt) >= restAfter }

// nextToRenew returns the session whose extras a busy one needs: the one that has rested longest. It returns nil
// if none rests, or if some extras are about to be free.
func nextToRenew(now time.Time, holders []*session) (next *session) {
	for _, s := range holders {
		if s.leaving {
			return nil
		}
		if s.rests(now) && (next == nil || s.busyAt.Before(next.busyAt)) {
			next = s
		}
	}
	return next
}

// carry counts the payload of a frame that begins.
func (s *session) carry(bytes uint64) {
	total := s.carried.Add(bytes)
	if total/widenBytes == (total-bytes)/widenBytes {
		return
	}
	s.provider.mu.Lock()
	defer s.provider.mu.Unlock()
	s.busyAt = time.Now()
	provider.Wake(s.retry)
}

// await waits until try returns true, which runs under Provider.mu. It reports false if the session ends first.
func (s *session) await(try func() bool) bool {
	for {
		s.provider.mu.Lock()
		done := s.State == provider.Up && try()
		s.provider.mu.Unlock()
		if done {
			return true
		}
		select {
		case <-s.retry:
		case <-s.Context.Done():
			return false
		}
	}
}

// takeExtraLocked reports whether the session has got a place for another extra. If not, a busy session asks for one.
func (s *session) takeExtraLocked() bool {
	p, now := s.provider, time.Now()
	if p.extras < p.budget {
		p.extras++
		s.extras++
		return true
	}
	if s.rests(now) {
		return false
	}
	next := nextToRenew(now, p.holdersLocked())
	if next != nil {
		next.renewLocked()
	}
	return false
}

// freeExtrasLocked returns n of the session's places to the budget, and offers them to the busy sessions.
func (s *session) freeExtrasLocked(n int) {
	p, now := s.provider, time.Now()
	p.extras -= n
	s.extras -= n
	for _, other := range p.core.Sessions {
		if n > 0 && !other.rests(now) {
			provider.Wake(other.retry)
		}
	}
}

// holdersLocked returns the sessions that have extras.
func (p *Provider) holdersLocked() (holders []*session) {
	for _, s := range p.core.Sessions {
		if s.extras > 0 {
			holders = append(holders, s)
		}
	}
	return holders
}

// renewLocked asks for a new generation in place of the session, once.
func (s *session) renewLocked() {
	if !s.leaving {
		s.leaving = true
		s.provider.core.Emit(rdma.TooWide{Session: s.ID})
	}
}
