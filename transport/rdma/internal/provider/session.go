package provider

import (
	"context"
	"errors"
	"sync"

	"kvferry/transport/rdma"
)

// State is the stage of a session. It only increases.
type State uint8

const (
	Connecting State = iota
	Up               // carries writes
	Down             // disconnected, not yet fenced
	Fencing          // Fence or Close was called
)

// Session is one side of one generation of a connection. Each provider embeds it in its
// own session type.
type Session struct {
	// Set by Table.AddLocked, then constant.
	rdma.Connection
	ID        rdma.SessionID
	Context   context.Context // done once the session has ended
	Done      chan struct{}   // closed by FinishLocked
	core      *Core
	cancel    context.CancelFunc
	interrupt func()

	Running sync.WaitGroup // the session's goroutines

	State     State
	Why       error // why the session ended
	accepted  int   // writes that have not completed
	stopTimer func()
}

func (s *Session) common() *Session { return s }

// EndedLocked reports whether the session is disconnected or being fenced.
func (s *Session) EndedLocked() bool { return s.State > Up }

// StartTimeoutLocked ends the session unless it is up within the handshake timeout.
func (s *Session) StartTimeoutLocked() {
	s.stopTimer = s.core.After(s.core.options.HandshakeTimeout, func() {
		if s.State == Connecting {
			s.FailLocked(s.core.Wrap(ErrConnectTimeout))
		}
	})
}

// UpLocked lets the session accept writes, and emits Connected.
func (s *Session) UpLocked() {
	s.State = Up
	s.stopTimer()
	s.core.Emit(rdma.Connected{Session: s.ID})
}

// Fail ends the session because of an error. Only the first error is kept.
func (s *Session) Fail(why error) {
	s.core.mu.Lock()
	defer s.core.mu.Unlock()
	s.FailLocked(why)
}

// FailLocked is Fail for a caller that holds the mutex.
func (s *Session) FailLocked(why error) { s.endLocked(Down, why) }

func (s *Session) endLocked(to State, why error) {
	if s.EndedLocked() {
		s.State = max(s.State, to)
		return
	}
	s.State, s.Why = to, why
	s.stopTimer()
	s.interrupt()
	s.cancel()
}

// FinishLocked closes Done, and emits Disconnected unless the session is being fenced. The
// provider calls it once, after it has completed the writes of a session that has ended.
func (s *Session) FinishLocked() {
	if s.State == Down {
		s.core.Emit(rdma.Disconnected{Session: s.ID, Err: s.Why})
	}
	close(s.Done)
}

// CompleteLocked releases a write's source and emits Completed, followed by any Quiesced
// that waited for this write. Completed carries arrivals only for the outcomes that rdma.Completed names.
func (s *Session) CompleteLocked(w *rdma.Write, o rdma.Outcome, why error, arrivals []rdma.Arrival) {
	c := s.core
	c.Regions.UseSources(w, -1)
	s.accepted--
	ev := rdma.Completed{Session: s.ID, ID: w.ID, Tag: w.Tag, Outcome: o, Err: why, Bytes: w.Bytes()}
	if o == rdma.Landed || o == rdma.Unknown || o == rdma.Refused && errors.Is(why, rdma.ErrDeviceMemory) {
		ev.Arrivals = arrivals
	}
	c.Emit(ev) // from here on, the caller of Poll may reuse w
	due, quiesced := c.Tags.Completed(ev.Tag, s.ID, o)
	for range due {
		c.Emit(quiesced)
	}
}

// SingleArrival returns the arrivals of a write for providers that count one per landed write.
func SingleArrival(o rdma.Outcome) []rdma.Arrival {
	if o != rdma.Landed {
		return nil
	}
	return []rdma.Arrival{{Count: 1}}
}

// Interrupted returns the outcome of a write that was stopped before its end.
func Interrupted(begun bool) rdma.Outcome {
	if begun {
		return rdma.Unknown
	}
	return rdma.NotPosted
}
