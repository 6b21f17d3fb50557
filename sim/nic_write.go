package sim

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"kvferry/engine"
	"kvferry/engine/ring"
	"kvferry/kv"
	"kvferry/transport/rdma"
)

// write is a posted write that has not completed.
type write struct {
	room      *room
	tag       *tag
	id        rdma.WriteID
	grant     rdma.GrantID
	source    area
	session   *session
	pieces    []*piece
	left      int // pieces without an answer
	began     bool
	refused   bool
	done      bool
	part      uint64 // not 0 if the write is a ring's
	isTest    bool
	direct    *ring.Post // set if the write passes the rings by
	unreached bool       // the NIC has no way to the device for one of its pieces
}

// piece is the part of a write that travels on one stripe.
type piece struct {
	write  *write
	stripe *stripe
	copies []kv.Copy // all copies of the write; the piece has those at first, first+step, and so on
	first  int
	step   int
	bytes  []byte // read from the source when the piece is sent
	n      uint64
	landed bool // the sender knows that it has landed
}

// stripe is an ordered channel of a session, like a queue pair.
type stripe struct {
	number uint32
	after  time.Duration // when its last piece lands
	back   time.Duration // when its last answer arrives
	dead   bool          // a piece was lost, so later pieces are lost too

	unanswered bool // an answer was lost, so later answers are lost too
	mute       bool // the network drops its pieces, and nobody is told
}

// stripe returns the stripe at an index. It replaces a lost stripe with a new one.
func (s *session) stripe(i int) *stripe {
	if s.stripes[i] == nil {
		s.stripes[i] = &stripe{number: s.stripeCount}
		s.stripeCount++
	}
	return s.stripes[i]
}

// tag counts the writes of a room. It exists while a write is in flight. If a write has an unknown
// outcome, the tag remains until the room is quiesced.
type tag struct {
	id      rdma.Tag
	room    *room
	flying  int
	unsure  bool              // a write had an unknown outcome
	unknown []rdma.Generation // the unfenced generations of such writes
	asked   bool              // a Quiesce waits
}

// post starts a write of a room.
func (c *nic) post(r *room, f engine.Post) {
	x, s := &write{room: r, id: f.Write, grant: f.Grant}, c.session(f.Receiver.Node)
	switch {
	case s == nil || !s.up || s.broken || s.fencing:
		x.notTaken()
	case c.sim.plan.rings.any():
		c.postToRing(r, f)
	default:
		x.source = r.engine.area(r.engine.regions, 0)
		c.start(s, x, f.Tag, f.Copies)
	}
}

// start starts a write, or queues it if the window is full.
func (c *nic) start(s *session, x *write, id rdma.Tag, copies []kv.Copy) {
	x.session, x.tag = s, c.tag(id)
	if x.tag == nil {
		x.tag = &tag{id: id, room: x.room}
		c.tags = append(c.tags, x.tag)
	}
	stripeCount := 1 + c.sim.chance(nicStripes)
	x.pieces = make([]*piece, min(stripeCount, len(copies)))
	for i := range x.pieces {
		x.pieces[i] = &piece{write: x, copies: copies, first: i, step: stripeCount}
	}
	x.left = len(x.pieces)
	x.tag.flying++
	if len(s.writes) >= nicWindow {
		s.queue = append(s.queue, x)
		return
	}
	s.begin(x)
}

func (c *nic) tag(id rdma.Tag) *tag { return find(c.tags, func(t *tag) bool { return t.id == id }) }

func (s *session) begin(x *write) {
	s.writes = append(s.writes, x)
	for i, q := range x.pieces {
		q.stripe = s.stripe(i)
		s.nic.sim.after(s.nic.sim.latency(), func() { s.send(q) })
	}
}

// notTaken returns a write to its room without sending it.
func (x *write) notTaken() {
	if x.part != 0 {
		x.session.nic.stepRings(ring.Moved{Part: x.part, Outcome: rdma.NotPosted, Err: errDown})
	} else {
		x.room.engine.answer(x.room.id, &engine.WriteNotTaken{Room: x.room.id, Write: x.id, Err: errDown})
	}
	if x.session != nil {
		x.session.nic.ended(x, rdma.NotPosted)
	}
}

// delivery is the injected outcome of a piece.
type delivery uint8

const (
	arrives delivery = iota
	pieceLost
	ackLost
	pieceLate
)

func (sim *simulation) drawDelivery() delivery {
	switch {
	case sim.strikes(lostPieces, 16):
		return pieceLost
	case sim.strikes(lostAcks, 16):
		return ackLost
	case sim.strikes(latePieces, 12):
		return pieceLate
	}
	return arrives
}

// send reads the bytes of a piece from its source and sends them.
func (s *session) send(q *piece) {
	x, sim := q.write, s.nic.sim
	if x.done || s.over || s.broken || s.nic.p.dead {
		return
	}
	other := sim.processOf(s.peer)
	if t := other.nic.session(s.nic.p.id); sim.plan.nic == remote && t != nil && t.gen == s.gen && !t.announced[x.grant] {
		sim.after(sim.latency(), func() { s.answered(q, rdma.Refused) }) // the sender's NIC does not know the grant
		return
	}
	if x.direct != nil && sim.plan.rings.direct.refuses && sim.chance(8) == 0 {
		x.unreached = true
		sim.after(sim.latency(), func() { s.answered(q, rdma.NotPosted) })
		return
	}
	if !slices.Contains(s.stripes[:], q.stripe) { // the stripe was lost before the write began
		q.stripe = s.stripe(q.first)
	}
	x.began = true
	source := x.source.bytes
	if x.source.cache {
		x.room.checkRead()
	}
	q.eachRow(func(_, _, n uint64) { q.n += n })
	q.bytes = make([]byte, 0, q.n)
	q.eachRow(func(from, _, n uint64) { q.bytes = append(q.bytes, source[from:from+n]...) })
	if !x.isTest {
		sim.damage(x.room.id, q.bytes, 32, coverDamagedInFlight)
	}
	if s.mutesStripe(q.stripe) || s.swallows(q) {
		return
	}
	injected, held := sim.drawDelivery(), sim.retransmitsFor(s.nic.p.host, other.host)
	if held == 0 && sim.isCut(data, s.nic.p.host, other.host) || q.stripe.dead && injected == arrives {
		injected = pieceLost
	}
	q.stripe.dead = q.stripe.dead || injected != arrives && sim.plan.nic == remote
	due := func(d time.Duration) time.Duration {
		if sim.plan.nic == remote {
			q.stripe.after = max(q.stripe.after, sim.now+d)
			d = q.stripe.after - sim.now
		}
		return d
	}
	sim.note('w', uint64(s.nic.p.host.index), uint64(x.id), uint64(injected))
	switch injected {
	case pieceLost:
		sim.covered.add(coverLostPiece)
		sim.after(nicRetry, func() { s.giveUp(x) })
	case pieceLate:
		sim.covered.add(coverLatePiece)
		sim.after(due(sim.between(nicRetry, 2500*time.Millisecond)), func() { sim.land(q, s, other, func(rdma.Outcome) {}) })
		sim.after(nicRetry, func() { s.giveUp(x) })
	case ackLost:
		sim.covered.add(coverLostAck)
		sim.after(due(sim.latency()), func() { sim.land(q, s, other, func(rdma.Outcome) {}) })
		sim.after(nicRetry, func() { s.giveUp(x) })
	default:
		d := sim.latency() + sim.writeDelay + held + s.takeTurn()
		if sim.writeDelay > 0 { // its bytes stand still
			sim.noteTrouble(delayed, s.nic.p.host, other.host)
		}
		if sim.slowReceiver == other.host && sim.strikes(slowHost, 1) {
			d += sim.between(0, 100*time.Millisecond)
		}
		sim.after(due(d), func() {
			sim.land(q, s, other, func(o rdma.Outcome) {
				held := sim.retransmitsFor(other.host, s.nic.p.host)
				if q.stripe.unanswered || held == 0 && sim.isCut(data, other.host, s.nic.p.host) {
					q.stripe.unanswered = sim.plan.nic == remote
					sim.after(nicRetry, func() { s.giveUp(x) })
					return
				}
				q.stripe.back = max(q.stripe.back, sim.now+held+sim.latency())
				sim.after(q.stripe.back-sim.now, func() { s.answered(q, o) })
			})
		})
	}
}

// giveUp handles the timeout of a piece.
func (s *session) giveUp(x *write) {
	sim := s.nic.sim
	if !x.done && !s.over && !s.broken && sim.plan.nic == remote && !sim.healed && sim.chance(3) == 0 { // the write's stripes fail, and the session stays up
		sim.covered.add(coverUnknown)
		s.loseStripes(x)
		return
	}
	if !x.done && !s.over {
		s.disconnect(errors.New("retries exceeded"))
	}
}

// answered handles the answer to a piece.
func (s *session) answered(q *piece, o rdma.Outcome) {
	x := q.write
	if x.done || s.over || s.broken || s.nic.p.dead {
		return
	}
	q.landed = o == rdma.Landed
	if q.landed {
		s.showProgress(q)
	}
	x.refused = x.refused || o == rdma.Refused
	x.left--
	if x.left > 0 {
		return
	}
	if x.refused || x.unreached {
		s.complete(x, rdma.Refused)
		return
	}
	s.complete(x, rdma.Landed)
}

// complete ends a write, once.
func (s *session) complete(x *write, o rdma.Outcome) {
	if x.done {
		return
	}
	x.done = true
	if o == rdma.Landed || !s.nic.sim.bug("window-leak") {
		remove(&s.writes, x)
	}
	ev := &engine.WriteDone{Room: x.room.id, Write: x.id, Generation: s.gen, Outcome: o, Path: x.path(), Provider: simProvider}
	if o != rdma.Landed {
		ev.Err = cmp.Or(s.why, errDown)
	}
	if sim := s.nic.sim; o == rdma.Unknown || o == rdma.Refused {
		sim.noteFact(x.room.id)
		sim.noteTrouble(delayed, s.nic.p.host, sim.processOf(s.peer).host)
	}
	takesRing := o == rdma.Refused && !x.refused && x.unreached && !x.tag.asked
	if o == rdma.Landed || o == rdma.Unknown || takesRing {
		for _, q := range x.pieces {
			if q.landed {
				ev.Arrivals = append(ev.Arrivals, rdma.Arrival{Stripe: q.stripe.number, Count: 1})
			}
		}
	}
	if o == rdma.Unknown {
		s.unsure[x.grant] = true
	}
	if x.part != 0 {
		s.nic.stepRings(ring.Moved{Part: x.part, Outcome: o, Err: ev.Err, Arrivals: ev.Arrivals})
	} else if takesRing {
		s.nic.stepRings(ring.Unreached{Post: *x.direct, Err: rdma.ErrDeviceMemory, Arrivals: ev.Arrivals})
	} else {
		x.room.engine.answer(x.room.id, ev)
	}
	s.nic.ended(x, o)
	for len(s.queue) > 0 && len(s.writes) < nicWindow && s.up && !s.broken && !s.fencing {
		next := s.queue[0]
		s.queue = s.queue[1:]
		s.begin(next)
	}
	s.nic.closeIfEnded(s.peer, x.grant)
}

// ended removes a write from the count of its tag.
func (c *nic) ended(x *write, o rdma.Outcome) {
	t := x.tag
	t.flying--
	if x.isTest { // its room knows nothing of it
		o = rdma.NotPosted
	}
	if g := x.session.gen; o == rdma.Unknown && !x.session.over && !slices.Contains(t.unknown, g) {
		t.unknown = append(t.unknown, g)
	}
	t.unsure = t.unsure || o == rdma.Unknown
	if t.flying == 0 && (t.asked || !t.unsure) {
		c.forget(t)
	}
}

// loseStripes fails the stripes of a write, with all writes on them. The session stays up.
func (s *session) loseStripes(x *write) {
	for i, l := range s.stripes {
		if slices.ContainsFunc(x.pieces, func(q *piece) bool { return q.stripe == l }) {
			s.stripes[i] = nil
		}
	}
	for _, y := range slices.Clone(s.writes) {
		if y.began && slices.ContainsFunc(y.pieces, func(q *piece) bool { return !q.landed && !slices.Contains(s.stripes[:], q.stripe) }) {
			s.complete(y, rdma.Unknown)
		}
	}
}

// quiesce cancels the writes of a room that have not begun, and waits for the others.
func (c *nic) quiesce(e *attachment, f engine.Quiesce) {
	c.stepRings(ring.Quiesce{Tag: f.Tag})
	t := c.tag(f.Tag)
	if t == nil {
		e.send(&engine.RoomQuiesced{Room: f.Room, Tag: f.Tag})
		return
	}
	t.asked = true
	for _, s := range c.sessions {
		for _, x := range filter(s.queue, func(x *write) bool { return x.tag == t }) {
			remove(&s.queue, x)
			x.notTaken()
			c.closeIfEnded(s.peer, x.grant)
		}
		for _, x := range filter(s.writes, func(x *write) bool { return x.tag == t && !x.began }) {
			s.complete(x, rdma.NotPosted)
		}
	}
	if t.flying == 0 || c.sim.bug("drained-is-quiet") {
		c.forget(t)
	}
}

// forget removes a tag, and answers the Quiesce that waits for it.
func (c *nic) forget(t *tag) {
	remove(&c.tags, t)
	if t.asked {
		t.asked = false
		t.room.engine.send(&engine.RoomQuiesced{Room: t.room.id, Tag: t.id, Unknown: t.unknown})
	}
}
