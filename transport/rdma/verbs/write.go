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
	local    uint64          // bit set of the cards near its sources
	remote   uint64          // bit set of the rails near its targets

	spans    []span // the parts not yet cut into chunks
	begun    bool   // a chunk was cut
	inFlight int    // chunks on stripes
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
		w := &write{Write: x, sequence: s.newest, local: p.allCards(), sources: make([]*region, len(x.Copies))}
		for i := range x.Copies {
			w.sources[i] = p.memory[x.Copies[i].Source.Region]
			w.local &= w.sources[i].near
		}
		if w.local == 0 {
			w.local = p.allCards()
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
	s.wakeLocked()
	return nil
}

// Reasons for refusing a write. The receiver itself detects refusedNoGrant, when the sender asks
// for the grant. The sender detects the others on the receiver's behalf. The receiver reports all
// refusals as rdma.Stale events.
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

// targetLocked queues a write if t covers it, and refuses it otherwise. The sender must check
// this, because the device would write anywhere in the region.
func (s *session) targetLocked(w *write, t *target) {
	t.writes++
	w.target = t
	if t.revoked {
		s.refuseLocked(w, refusedRevoked, errRevoked)
		return
	}
	w.targets = make([]*remoteRegion, len(w.Copies))
	w.remote = 1<<s.rails - 1
	for i := range w.Copies {
		c := &w.Copies[i]
		if err := t.permit.Covers("target", c); err != nil {
			s.refuseLocked(w, refusedOutside, err)
			return
		}
		w.targets[i] = s.memory[c.Target.Region]
		w.remote &= w.targets[i].near
	}
	if w.remote == 0 {
		w.remote = 1<<s.rails - 1
	}
	s.queue.Push(w.Tag, w)
}

// refuseLocked refuses a write that has not begun, and notifies the peer.
func (s *session) refuseLocked(w *write, reason uint32, why error) {
	s.sendLocked(&control.Frame{Body: &control.Frame_Refused{Refused: &control.Refused{Reason: reason}}})
	s.completeLocked(w, rdma.Refused, why)
}

// mayCarry reports whether no live stripe is nearer to the write's memory than st. Being near the
// source counts for more than being near the target.
func (s *session) mayCarry(st *stripe, w *write) bool {
	distance := func(x *stripe) int {
		d := 0
		if w.local&(1<<x.card.index) == 0 {
			d += 2
		}
		if w.remote&(1<<x.rail) == 0 {
			d++
		}
		return d
	}
	own := distance(st)
	if own == 0 {
		return true
	}
	for _, x := range s.stripes {
		if x.live && distance(x) < own {
			return false
		}
	}
	return true
}

// cutLocked cuts the next chunk from a queued write, and stores its work requests in st.chain. It
// returns nil if there is no work or the stripe is full.
func (s *session) cutLocked(st *stripe) *chunk {
	if !st.live || st.ending || st.full || s.State != provider.Up || st.sent == st.credit || st.size.Sends-st.used < st.size.Chain || st.inFlightBytes >= stripeWindow {
		return nil
	}
	for range s.queue.Len() { // each tag at least once
		w, ok := s.queue.Front()
		if !ok {
			return nil
		}
		if w.stop != nil || len(w.spans) == 0 {
			s.queue.Pop()
			continue
		}
		if !s.mayCarry(st, w) {
			s.queue.Rotate()
			continue
		}
		part := &w.spans[len(w.spans)-1]
		before := *part
		b := bounds{
			card: st.card.index, rail: st.rail, pieces: st.size.Pieces, request: st.request,
			rows: st.size.Chain - 1, bytes: min(part.bytes, uint64(s.provider.config.ChunkBytes)),
		}
		n := st.chain.cut(w.Copies, w.sources, w.targets, &part.at, b)
		if part.bytes -= n; part.bytes == 0 {
			w.spans = w.spans[:len(w.spans)-1]
		}
		if len(w.spans) == 0 {
			s.queue.Pop()
		} else {
			s.queue.Rotate()
		}
		before.bytes = n
		w.begun = true
		w.inFlight++
		return st.takeLocked(w, before)
	}
	return nil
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
	switch {
	case w.stop != nil && w.lost > 0 && !errors.Is(w.stop, errRevoked):
		s.completeLocked(w, rdma.Unknown, w.stop)
	case w.lost > 0:
	case len(w.spans) == 0:
		s.completeLocked(w, rdma.Landed, nil)
	case w.stop == nil:
	case !w.begun && !errors.Is(w.stop, errRevoked):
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
			s.queue.Drop(tag)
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
