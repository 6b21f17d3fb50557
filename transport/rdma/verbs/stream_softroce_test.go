//go:build cgo && linux && !kvferry_portable

package verbs

import (
	"slices"
	"sync"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// stream repeatedly overwrites a region from changing sources, until it is stopped or its
// session ends.
type stream struct {
	g        *guest
	from, to rdmatest.Region
	stop     func()
	stopped  chan struct{} // closed when nothing more is posted

	// Owned by the posting goroutine until stopped is closed.
	posted []*rdma.Write
	last   []*rdma.Write // the latest write to each target
}

const (
	streamBytes  = 2 * guestChunk // one write: two chains
	streamWindow = 24             // writes in flight
)

// stream starts a stream and waits until some writes have landed.
func (g *guest) stream(peer string, number uint64, id rdma.GrantID, from, to rdmatest.Region) *stream {
	g.t.Helper()
	stop := make(chan struct{})
	s := &stream{
		g: g, from: from, to: to, stop: sync.OnceFunc(func() { close(stop) }), stopped: make(chan struct{}),
		last: make([]*rdma.Write, to.Descriptor.Bytes/streamBytes),
	}
	g.t.Cleanup(s.stop)
	landed := func() int { g.mu.Lock(); defer g.mu.Unlock(); return len(g.ended) }
	before := landed()
	go s.post(guestSession(peer, number), id, stop)
	g.await("a stream begins", func() bool { return landed() >= before+8 })
	return s
}

// post cycles through the targets. Each has at most one write in flight, so the last landed
// write determines its content. It pauses to leave the guest some CPU time.
func (s *stream) post(session rdma.SessionID, id rdma.GrantID, stop <-chan struct{}) {
	defer close(s.stopped)
	places := len(s.last)
	for n := 0; ; time.Sleep(4 * time.Millisecond) {
		select {
		case <-stop:
			return
		default:
		}
		place, at := n%places, (n+n/places*7)%places
		if n >= streamWindow && !s.ended(s.posted[n-streamWindow]) || !s.ended(s.last[place]) {
			continue
		}
		w := s.g.write(1, id, s.from, uint64(at*streamBytes), s.to, uint64(place*streamBytes), streamBytes)
		if s.g.p.Post(session, []*rdma.Write{w}) != nil {
			return
		}
		s.posted, s.last[place] = append(s.posted, w), w
		n++
	}
}

func (s *stream) ended(w *rdma.Write) bool {
	return w == nil || len(s.g.ends([]*rdma.Write{w})) > 0
}

// end stops the stream, or waits for the end of its session, and returns what was posted.
func (s *stream) end(now bool) []*rdma.Write {
	s.g.t.Helper()
	if now {
		s.stop()
	}
	s.g.await("a stream ends", func() bool {
		select {
		case <-s.stopped:
			return true
		default:
			return false
		}
	})
	return s.posted
}

// same compares each target with the source of its latest write, if that write has landed.
func (s *stream) same() {
	s.g.t.Helper()
	<-s.stopped
	s.g.same(slices.DeleteFunc(slices.Clone(s.last), func(w *rdma.Write) bool { return w == nil }), s.from, s.to)
}
