package verbs

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/rdma/verbs/control"
)

// write is a write that Post has accepted. Provider.mu guards it.
type write struct {
	*rdma.Write
	sequence uint64
	target   *target // its grant; nil until the peer announces it
	sources  []*region
	targets  []*remoteRegion // the target region of each element of Copies
	place    place           // of its sources
	device   string          // the PCI address of their GPU, if they have one
	track    *track          // nil until the grant is known

	spans    []span // the parts not yet cut into chunks
	queued   bool   // it is in a backlog
	begun    bool   // a chunk was cut, so the grant covers the write
	inFlight int    // chunks on stripes, or being cut
	lost     int    // chunks on unconfirmed stripes
	stop     error  // if set, no more chunks are cut
	landed   []rdma.Arrival
}

// span is a contiguous part of a write's payload.
type span struct {
	at    provider.Cursor
	bytes uint64
}

// target is a grant that the peer has announced.
type target struct {
	id        rdma.GrantID
	immediate uint32
	permit    *rdma.Permit
	writes    int  // incomplete writes
	revoked   bool // the peer waits for those writes to end
	landed    map[uint32]uint64
}

// chunk is a part of a write that is in flight on a stripe.
type chunk struct {
	write    *write
	span     span
	id       uint64 // the ID of its requests; the last one has id+1
	requests int
}

// unconfirmed holds a destroyed stripe's unfinished chunks until the peer has destroyed its end
// too.
type unconfirmed struct {
	chunks []chunk
	landed uint64 // arrivals that the peer must have counted
	since  time.Time
	why    error
}

// Post implements rdma.Provider.
func (p *Provider) Post(id rdma.SessionID, ws []*rdma.Write) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	s, err := p.core.PostLocked(id, ws)
	if err != nil {
		return err
	}
	for _, x := range ws {
		s.newest++
		w := &write{Write: x, sequence: s.newest, sources: make([]*region, len(x.Copies))}
		for i := range x.Copies {
			w.sources[i] = p.memory[x.Copies[i].Source.Region]
			w.place, w.device = w.place.and(w.sources[i].place), cmp.Or(w.device, w.sources[i].pci)
		}
		w.spans = []span{{bytes: x.Bytes()}}
		s.live[w.sequence] = w
		if t := s.grants[x.Grant]; t != nil {
			s.targetLocked(w, t)
			continue
		}
		if s.asked[x.Grant] == nil {
			s.sendLocked(&control.Frame{Body: &control.Frame_Ask{Ask: &control.Ask{Id: x.Grant[:]}}})
		}
		s.asked[x.Grant] = append(s.asked[x.Grant], w)
	}
	return nil
}

// Reasons for refusing a write. The sender detects them on the receiver's behalf, and the receiver
// reports them as rdma.Stale events.
const (
	refusedOutside = 1
	refusedNoGrant = 2
	refusedRevoked = 3
)

var refusals = map[uint32]string{
	refusedOutside: "verbs: a write exceeds the ranges of its grant",
	refusedNoGrant: "verbs: a write names a grant that the peer does not hold",
	refusedRevoked: "verbs: a write names a revoked grant",
}

// targetLocked queues a write under the grant t. Its poster checks that t covers it.
func (s *session) targetLocked(w *write, t *target) {
	t.writes++
	w.target = t
	if t.revoked {
		s.refuseLocked(w, refusedRevoked, errRevoked)
		return
	}
	w.targets = make([]*remoteRegion, len(w.Copies))
	e := places{source: w.place}
	for i := range w.Copies {
		w.targets[i] = s.memory[w.Copies[i].Target.Region]
		if w.targets[i] == nil { // a grant's regions are announced before it
			s.refuseLocked(w, refusedOutside, t.permit.Covers("target", &w.Copies[i]))
			return
		}
		e.target = e.target.and(w.targets[i].place)
	}
	w.track = s.trackLocked(e)
	w.track.pushLocked(w)
}

// refuseLocked refuses a write that has not begun, and notifies the peer.
func (s *session) refuseLocked(w *write, reason uint32, why error) {
	s.sendLocked(&control.Frame{Body: &control.Frame_Refused{Refused: &control.Refused{Reason: reason}}})
	w.stop = cmp.Or(w.stop, why)
	s.settleLocked(w)
}

// endChunkLocked counts a landed chunk, and completes its write if it was the last.
func (s *session) endChunkLocked(c *chunk, stripe uint32) {
	w := c.write
	w.inFlight--
	i := slices.IndexFunc(w.landed, func(a rdma.Arrival) bool { return a.Stripe == stripe })
	if i < 0 {
		i = len(w.landed)
		w.landed = append(w.landed, rdma.Arrival{Stripe: stripe})
	}
	w.landed[i].Count++
	w.target.landed[stripe]++
	s.settleLocked(w)
}

// settleLocked completes a write if no chunk is in flight and none will follow.
func (s *session) settleLocked(w *write) {
	if w.inFlight > 0 || s.live[w.sequence] != w || s.EndedLocked() { // completeRestLocked handles ended sessions
		return
	}
	switch quiesced := errors.Is(w.stop, errQuiesced); {
	case quiesced && w.lost > 0:
		s.completeLocked(w, rdma.Unknown, w.stop)
	case w.lost > 0:
	case len(w.spans) == 0:
		s.completeLocked(w, rdma.Landed, nil)
	case w.stop == nil:
	case quiesced && !w.begun:
		s.completeLocked(w, rdma.NotPosted, w.stop)
	default: // all that was posted has landed, and nothing more will
		s.completeLocked(w, rdma.Refused, w.stop)
	}
}

// completeLocked completes a write whose source is no longer read.
func (s *session) completeLocked(w *write, o rdma.Outcome, why error) {
	delete(s.live, w.sequence)
	w.spans = nil
	s.CompleteLocked(w.Write, o, why, w.landed)
	if t := w.target; t != nil {
		t.writes--
		s.closeLocked(t)
	}
}

// closeLocked confirms the peer's revoke once the grant's last write has completed.
func (s *session) closeLocked(t *target) {
	if !t.revoked || t.writes > 0 || s.grants[t.id] != t {
		return
	}
	for _, x := range s.unconfirmed {
		if slices.ContainsFunc(x.chunks, func(c chunk) bool { return c.write.target == t }) {
			return // the chunk may still land through the peer's end of that stripe
		}
	}
	delete(s.grants, t.id)
	w := &control.Closed{Id: t.id[:]}
	for stripe, n := range t.landed {
		w.Arrivals = append(w.Arrivals, &control.Arrivals{Stripe: stripe, Count: n})
	}
	s.sendLocked(&control.Frame{Body: &control.Frame_Closed{Closed: w}})
}

// Quiesce stops cutting chunks for a tag. Quiesced follows when its chunks in flight have
// completed, or their stripes have been destroyed.
func (p *Provider) Quiesce(tag rdma.Tag) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.core.Tags.InFlight(tag) > 0 {
		for _, s := range p.core.Sessions {
			if s.State != provider.Up {
				continue // reap completes its writes
			}
			s.stopLocked(errQuiesced, func(w *write) bool { return w.Tag == tag })
		}
	}
	p.core.QuiesceLocked(tag)
}

// stopLocked stops the matching writes in posting order.
func (s *session) stopLocked(why error, which func(*write) bool) {
	var ws []*write
	for _, w := range s.live {
		if which(w) && (w.stop == nil || why == errQuiesced) {
			ws = append(ws, w)
		}
	}
	slices.SortFunc(ws, func(a, b *write) int { return cmp.Compare(a.sequence, b.sequence) })
	for _, w := range ws {
		w.stop = why
		if w.target == nil {
			s.forgetAskedLocked(w)
		}
		s.settleLocked(w)
	}
}

// forgetAskedLocked removes a write from those that wait for a grant. The map entry stays until
// the answer, so that the peer is not asked twice.
func (s *session) forgetAskedLocked(w *write) {
	s.asked[w.Grant] = slices.DeleteFunc(s.asked[w.Grant], func(x *write) bool { return x == w })
}
