package mem

import (
	"errors"
	"math"
	"slices"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

var errQuiesced = errors.New("mem: the tag was quiesced")

// write is a write that Post has accepted.
type write struct {
	*rdma.Write
	sources   [][]byte // the source memory of each copy
	injected  Fate
	stopTimer func()    // set while the write is delayed
	committed time.Time // with Config.Unordered, Quiesce cannot cancel the write from then on
	canceled  error     // why the write must not begin
}

// Post implements rdma.Provider.
func (p *Provider) Post(id rdma.SessionID, ws []*rdma.Write) error {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	s, err := p.core.PostLocked(id, ws)
	if err != nil {
		return err
	}
	for _, posted := range ws {
		w := &write{Write: posted, sources: p.core.SourcesLocked(posted)}
		if !p.net.config.Unordered {
			s.queue.Push(w.Tag, w.Priority, w)
			continue
		}
		s.active = append(s.active, w)
		w.injected = s.chooseOutcome(w)
		w.committed = p.net.config.Clock.Now().Add(w.injected.Delay / 2)
		s.delayLocked(w)
	}
	s.scheduleLocked()
	return nil
}

func (s *session) chooseOutcome(w *write) Fate {
	if choose := s.owner.net.config.Fate; choose != nil {
		return choose(s.owner.name, s.peer.owner.name, w.Write)
	}
	return Fate{}
}

// scheduleLocked schedules workLocked if a queued write can start.
func (s *session) scheduleLocked() {
	if !s.working && len(s.active) == 0 && s.queue.Len() > 0 {
		s.working = true
		s.owner.core.After(0, s.workLocked)
	}
}

// workLocked sends queued writes one at a time, until the queue is empty or one is delayed.
func (s *session) workLocked() {
	for len(s.active) == 0 && s.queue.Len() > 0 {
		b := s.queue.Next()
		w := b.First()
		s.queue.Use(b)
		s.queue.Pop(b)
		s.active = append(s.active, w)
		s.owner.net.mu.Unlock() // Config.Fate may block, or call the network
		w.injected = s.chooseOutcome(w)
		s.owner.net.mu.Lock()
		switch {
		case w.canceled != nil:
			s.completeLocked(w, rdma.NotPosted, w.canceled)
		case w.injected.Delay > 0:
			s.delayLocked(w)
		default:
			s.sendLocked(w)
		}
	}
	s.working = false
}

func (s *session) delayLocked(w *write) {
	w.stopTimer = s.owner.core.After(w.injected.Delay, func() {
		if w.canceled == nil {
			w.stopTimer = nil
			s.sendLocked(w)
		}
	})
}

// sendLocked carries out a write with its injected outcome, and completes it.
func (s *session) sendLocked(w *write) {
	s.owner.observe(w, true)
	g, err := s.peer.admitLocked(w.Write)
	switch {
	case err != nil:
		s.completeLocked(w, rdma.Refused, s.peer.refuse(err))
	case w.injected.Vanish:
		s.completeLocked(w, rdma.Unknown, errors.New("mem: the write vanished"))
	case w.injected.Late > 0:
		s.peer.landLateLocked(w, g)
		s.completeLocked(w, rdma.Unknown, errors.New("mem: the write is late"))
	case w.injected.Tear:
		_, _ = s.peer.landLocked(w, g, w.Bytes()/2)
		s.completeLocked(w, rdma.Unknown, errors.New("mem: the link broke during the write"))
		s.owner.net.disconnectLocked(linkOf(s.owner.name, s.peer.owner.name))
	default:
		o, err := s.peer.landLocked(w, g, math.MaxUint64)
		if o == rdma.Landed && w.injected.Lost {
			o, err = rdma.Unknown, errors.New("mem: the completion was lost")
		}
		s.completeLocked(w, o, err)
	}
}

func (s *session) completeLocked(w *write, o rdma.Outcome, why error) {
	s.active = slices.DeleteFunc(s.active, func(other *write) bool { return other == w })
	s.CompleteLocked(w.Write, o, why, provider.SingleArrival(o))
	s.owner.net.runWaitersLocked()
	s.scheduleLocked()
}

// Quiesce cancels the writes of a tag that have not begun. The tag's other writes run to
// completion. They need no help from the peer to complete.
func (p *Provider) Quiesce(tag rdma.Tag) {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	cancelable := func(w *write) bool {
		return w.Tag == tag && (!p.net.config.Unordered || p.net.config.Clock.Now().Before(w.committed))
	}
	for _, s := range p.core.SortedLocked() {
		s.cancelLocked(s.queue.Drop(tag), cancelable, errQuiesced)
	}
	p.core.QuiesceLocked(tag)
}

// cancelLocked cancels every write in dequeued, which the caller has taken out of s.queue. It
// also cancels each write in s.active for which match reports true. The writes complete as
// NotPosted, except for those that are already being copied.
func (s *session) cancelLocked(dequeued []*write, match func(*write) bool, why error) {
	for _, w := range slices.Clone(s.active) {
		if !match(w) {
			continue
		}
		w.canceled = why
		if w.stopTimer != nil {
			w.stopTimer()
			s.completeLocked(w, rdma.NotPosted, why)
		}
	}
	for _, w := range dequeued {
		s.completeLocked(w, rdma.NotPosted, why)
	}
}
