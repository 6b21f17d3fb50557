package tcp

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"kvferry/transport/rdma"
	"kvferry/transport/reads"
)

// Between two rings, efa sends a frame as an offer: its head and body, and then two notes in place of payload and trailer. The first
// has the keys of the source ring. The second lists the payload's places in it, each as offset u64 and bytes u32.
//
//	sender                          receiver
//	kindOffer  ------------------>  checks the grant, and reads the payload into it
//	           <------------------  kindRead
//	kindVouch  ------------------>  the frame arrives, unless its write had ended
//	           <------------------  kindAck
//
// A sender cannot stop a read, and its caller reuses the source as soon as the write has ended. Hence the third step: a write that
// has not ended after the read has held its source throughout.
//
// The other new messages are only a head, with statusLanded for yes and statusRefused for no.
const (
	kindOffer = 3
	kindRead  = 4
	kindVouch = 5
	kindRing  = 6 // its number is a region into which its sender can read

	statusTimedOut = 3 // in kindRead: the receiver reads no more in this stripe

	regionBytes = 8
	placeBytes  = 12
)

// keysLocked returns the keys with which the peer can read a write, or nil if the payload must take the socket. The caller
// must hold Provider.mu and session.mu.
func (s *session) keysLocked(w *rdma.Write) []byte {
	from, to := w.Copies[0].Source.Region, w.Copies[0].Target.Region
	ring := s.provider.rings[from]
	isElsewhere := func(c rdma.Copy) bool { return c.Source.Region != from || c.Target.Region != to }
	if ring == nil || !s.theirRings[to] || slices.ContainsFunc(w.Copies, isElsewhere) {
		return nil
	}
	return ring.Keys()
}

// noteRing handles kindRing.
func (c *conn) noteRing(h *head) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.theirRings) >= ringsMost {
		return fmt.Errorf("the peer has had more than %d rings in this session", ringsMost)
	}
	c.theirRings[rdma.RegionID(h.number)] = true
	return nil
}

// offer finishes a frame whose head and body are encoded, with the places of its payload.
func (o *outgoing) offer(w *write) {
	le, payload := binary.LittleEndian, o.made[1:]
	o.head = appendNote(o.head, w.keys)
	o.head = le.AppendUint32(o.head, uint32(len(payload)*placeBytes))
	for _, v := range payload {
		o.head = le.AppendUint64(o.head, offsetIn(w.sources[0], v))
		o.head = le.AppendUint32(o.head, uint32(v.Len))
	}
	o.made = o.made[:0]
	o.made.buffer(o.head)
	o.vec, o.left = o.made, uint64(len(o.head))
	o.summed = false
}

// takeOffer reads the payload of an offer whose grant takeFrame has checked. If that fails, the sender decides: it may only
// have deregistered the source of a write that has ended.
func (c *conn) takeOffer(h *head) error {
	keys, err := readNote(c, reads.OpaqueBytesMost)
	if err != nil {
		return err
	}
	places, err := readNote(c, rowsMax*placeBytes)
	if err != nil {
		return err
	}
	var failure error
	if c.in.grant != nil {
		ring, spans, err := c.aim(places)
		if err != nil {
			return &malformed{err}
		}
		failure = c.fetch(keys, ring, spans)
	}
	f := c.in.taken(h)
	f.unvouched = true
	if failure != nil {
		f.failure = &readFailure{failure}
		c.failedRead.Store(f.failure)
	}
	if err := c.finish(f); err != nil {
		return err
	}
	return c.tell(head{kind: kindRead, status: statusOfRead(failure), number: h.number})
}

// readFailure is the error of one read.
type readFailure struct{ err error }

func statusOfRead(failure error) uint8 {
	switch {
	case failure == nil:
		return statusLanded
	case errors.Is(failure, errReadTimedOut):
		return statusTimedOut
	}
	return statusRefused
}

// aim returns the ring and the spans that the incoming offer fills.
func (c *conn) aim(places []byte) (reads.Region, []reads.Span, error) {
	in := &c.in
	region := in.body.pieces[0].Region
	c.provider.mu.Lock()
	ring := c.provider.rings[region] // nil also if the grant has closed meanwhile, and the ring is gone
	granted := c.provider.grants[in.grant.ID] == in.grant
	c.provider.mu.Unlock()
	if ring == nil && granted || slices.ContainsFunc(in.body.pieces, func(r rdma.Range) bool { return r.Region != region }) {
		return nil, nil, errors.New("offer for memory that is not one ring")
	}
	spans, err := spansOf(places, in.grant.Memory[region], in.vec[:len(in.vec)-1])
	return ring, spans, err
}

// spansOf pairs the places of a payload at its sender with its targets in a ring. It uses up the targets.
func spansOf(places, ring []byte, targets iovecs) (spans []reads.Span, err error) {
	for ; len(places) >= placeBytes; places = places[placeBytes:] {
		from, left := binary.LittleEndian.Uint64(places), uint64(binary.LittleEndian.Uint32(places[8:]))
		for left > 0 {
			if len(targets) == 0 {
				return nil, errors.New("offer whose places have more bytes than its pieces")
			}
			n := min(left, targets[0].Len)
			spans = append(spans, reads.Span{From: from, To: offsetIn(ring, targets[0]), Bytes: n})
			targets.advance(n)
			from += n
			left -= n
		}
	}
	if len(places) > 0 || len(targets) > 0 {
		return nil, errors.New("offer whose places are cut short")
	}
	return spans, nil
}

var errReadTimedOut = fmt.Errorf("a NIC's read has taken %v", silenceMost)

// fetch reads into the incoming frame's grant. Revoke waits for it, and the end of the session cancels it.
func (c *conn) fetch(keys []byte, ring reads.Region, spans []reads.Span) error {
	if c.timedOut {
		return errReadTimedOut
	}
	g := c.in.lockGrant()
	defer g.landing.RUnlock()
	if c.in.grant == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.Context, silenceMost)
	defer cancel()
	err := c.theirCards.Read(ctx, keys, ring, spans)
	switch {
	case errors.Is(err, reads.ErrStuck):
		c.fail(fmt.Errorf("%w: %w", err, rdma.ErrSilent)) // first, or the sender would take the grant's other frames as refused for good
		g.stuck.Store(true)
	case errors.Is(err, context.DeadlineExceeded):
		c.timedOut = true
		return errReadTimedOut
	}
	return err
}

// vouch answers kindRead. After a failed read it is the sender that ends the session, because its writes must know the reason.
func (c *conn) vouch(h *head) error {
	holds := c.holdsSource(h.number)
	switch {
	case h.status == statusTimedOut, h.status == statusRefused && holds:
		return fmt.Errorf("the peer's NICs cannot read from this node: %w", rdma.ErrSilent)
	case holds:
		return c.tell(head{kind: kindVouch, status: statusLanded, number: h.number})
	}
	return c.tell(head{kind: kindVouch, status: statusRefused, number: h.number})
}

// holdsSource reports whether a frame is in flight, and its write has not ended.
func (c *conn) holdsSource(number uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.n {
		if f := c.window[(c.first+i)%windowFrames]; f.number == number {
			return !f.write.ended
		}
	}
	return false
}

// vouched handles kindVouch.
func (c *conn) vouched(h *head) error {
	if len(c.waiting) == 0 || c.waiting[0].number != h.number {
		return &malformed{fmt.Errorf("vouch for frame %d, which is not the oldest offer", h.number)}
	}
	f := &c.waiting[0]
	f.unvouched = false
	c.failedRead.CompareAndSwap(f.failure, nil)
	f.whole = h.status == statusLanded && f.failure == nil
	return c.acknowledge()
}

// explainEnd replaces the error of a socket that the sender has closed because of a failed read. Any stripe may notice that first.
func (s *session) explainEnd(err error) error {
	if f := s.failedRead.Load(); f != nil {
		return fmt.Errorf("%w: %w", f.err, rdma.ErrSilent)
	}
	return err
}
