package sim

import (
	"cmp"
	"slices"
	"time"

	"kvferry/engine"
	"kvferry/engine/ring"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// grant allows a peer to write into this node's memory.
type grant struct {
	id       rdma.GrantID
	room     *room
	writer   messages.Node
	slot     bool // it covers a slot of the engine's ring, and its events go to the ring
	target   area
	mask     bitset // the bytes that it covers
	revoked  bool
	closed   bool
	frozen   time.Duration   // a stopped sender keeps it open until this time
	frozenOn rdma.Generation // the generation on which that sender writes
	asked    bool            // the peer was asked to end its writes
}

// land delivers a piece to the receiver, if its session and grant still allow that.
func (sim *simulation) land(q *piece, s *session, other *process, answer func(rdma.Outcome)) {
	c := other.nic
	t := c.session(s.nic.p.id)
	for _, x := range c.leaked {
		if x.peer == s.nic.p.id && x.gen == s.gen {
			t = x
		}
	}
	if sim.bug("sessions-by-name") && t == nil {
		for _, x := range c.sessions {
			if x.peer.Name == s.nic.p.id.Name {
				t = x
			}
		}
	}
	g := c.grant(q.write.grant)
	if sim.bug("grant-of-other-room") {
		wrong := func(o *grant) bool { return !o.revoked && o.writer == s.nic.p.id && o.room.id != q.write.room.id }
		g = cmp.Or(find(c.grants, wrong), g)
	}
	if other.stopped && !other.dead && sim.plan.nic != remote { // the receiver places the bytes when it resumes
		sim.after(50*time.Millisecond, func() { sim.land(q, s, other, answer) })
		return
	}
	frozen := g != nil && sim.now < g.frozen && s.gen == g.frozenOn
	if other.dead || !frozen && (t == nil || t.gen != s.gen && !sim.bug("sessions-by-name") || t.over) {
		sim.after(nicRetry, func() { s.giveUp(q.write) })
		return
	}
	// A receiver that places the bytes itself checks the grant first.
	if !frozen && sim.plan.nic != remote && (g == nil || g.revoked) {
		answer(rdma.Refused)
		return
	}
	arrived := func() {
		switch {
		case g == nil || g.closed || t == nil || t.over:
		case g.slot:
			other.do(func() {
				c.stepRings(ring.SlotArrived{Grant: g.id, Arrival: rdma.Arrival{Stripe: q.stripe.number, Count: 1}, Bytes: q.n})
			})
		default:
			g.room.engine.answer(g.room.id, &engine.GrantArrived{
				Room: g.room.id, Grant: g.id, Generation: s.gen, Arrival: rdma.Arrival{Stripe: q.stripe.number, Count: 1}, Bytes: q.n,
			})
		}
	}
	if sim.bug("arrival-before-bytes") {
		sim.after(20*time.Millisecond, func() { sim.place(q, other, g) })
		sim.after(0, func() { answer(rdma.Landed); arrived() })
		return
	}
	sim.place(q, other, g)
	behind := t != nil && slices.ContainsFunc(t.unreported, func(o *unreported) bool { return o.piece.stripe == q.stripe })
	slow := !sim.healed && sim.plan.nic == remote && len(sim.plan.kinds) > 0 && sim.chance(3) == 0
	if t == nil || g == nil || !behind && !slow && (sim.healed || sim.chance(6) > 0) {
		sim.after(0, func() { answer(rdma.Landed); arrived() })
		return
	}
	// The sender learns before the receiver that the piece has landed. The receiver must not rely on the
	// bytes until it gets the arrival.
	sim.covered.add(coverLateArrival)
	o := &unreported{grant: g, piece: q, report: arrived}
	if g.slot { // an engine that scatters too early must find other bytes
		q.eachRow(func(_, to, n uint64) { g.room.engine.server.poison(g.memory()[to : to+n]) })
		o.report = func() {
			if !g.closed {
				sim.place(q, other, g)
			}
			arrived()
		}
	}
	t.unreported = append(t.unreported, o)
	sim.after(0, func() { answer(rdma.Landed) })
	late := sim.between(time.Millisecond, 60*time.Millisecond)
	if slow {
		late *= 12
	}
	sim.after(late, func() { t.report(o) })
}

// unreported is a piece that has landed, but whose arrival the receiver has not seen yet.
type unreported struct {
	grant  *grant
	piece  *piece
	report func()
}

// report delivers an arrival, after the earlier ones of its stripe.
func (s *session) report(o *unreported) {
	if i := slices.Index(s.unreported, o); i >= 0 && !s.nic.p.dead {
		for _, before := range slices.Clone(s.unreported[:i]) {
			if before.piece.stripe == o.piece.stripe {
				s.report(before)
			}
		}
		remove(&s.unreported, o)
		o.report()
	}
}

// settle delivers the remaining arrivals before a fence destroys the session. A NIC of kind remote
// (verbs) may lose an arrival together with its bytes; it then loses the rest of that stripe too.
func (s *session) settle() {
	sim := s.nic.sim
	lost := map[*stripe]bool{}
	for _, o := range slices.Clone(s.unreported) {
		stripe := o.piece.stripe
		lost[stripe] = lost[stripe] || sim.plan.nic == remote && sim.chance(2) == 0
		if lost[stripe] {
			sim.covered.add(coverLostArrival)
			sim.vanish(o)
			continue
		}
		s.report(o)
	}
	s.unreported = nil
}

// vanish erases the bytes of a lost arrival, if the room still owns them.
func (sim *simulation) vanish(o *unreported) {
	if o.grant.closed || o.grant.room.released && !o.grant.slot {
		return
	}
	e := o.grant.room.engine.server
	o.piece.eachRow(func(_, to, n uint64) { e.poison(o.grant.memory()[to : to+n]) })
}

// hasUnreported reports whether an arrival for the room is still to be delivered.
func (s *session) hasUnreported(r *room) bool {
	return slices.ContainsFunc(s.unreported, func(o *unreported) bool { return o.grant.room == r && !o.grant.slot })
}

// place checks a piece against its grant and writes it into memory.
func (sim *simulation) place(q *piece, other *process, g *grant) {
	switch {
	case g == nil:
		sim.fail("no-grant", "a write of %s lands at %s under an unknown grant", q.write.room.id, other.id)
		return
	case g.closed, !g.slot && !g.room.ownsPages():
		sim.fail("after-close", "a byte of room %s lands at %s after its grant was closed", q.write.room.id, other.id)
		return
	case g.writer != q.write.session.nic.p.id:
		sim.fail("foreign-grant", "%s writes under a grant of %s", q.write.session.nic.p.id, g.writer)
		return
	case g.room.id != q.write.room.id:
		sim.fail("wrong-room", "room %s writes into pages of room %s", q.write.room.id, g.room.id)
		return
	}
	e, at := g.room.engine.server, 0
	q.eachRow(func(_, to, n uint64) {
		for k := range n {
			if b := to + k; !g.mask.has(b) {
				sim.fail("outside", "a byte of room %s lands at %d of %s, outside its grant", q.write.room.id, b, e.name)
				return
			}
		}
		copy(g.memory()[to:to+n], q.bytes[at:])
		if at += int(n); sim.garbles(q, g) {
			g.memory()[to]++
		}
	})
}

// eachRow visits the rows of a piece.
func (q *piece) eachRow(visit func(from, to, n uint64)) {
	for i := q.first; i < len(q.copies); i += q.step {
		eachRow(&q.copies[i], visit)
	}
}

// eachRow visits the rows of a copy.
func eachRow(c *kv.Copy, visit func(from, to, n uint64)) {
	for _, run := range c.Runs {
		for k := range run.Count {
			s := c.Source.Offset + uint64(run.Source+k*run.SourceStep)*c.Source.UnitStride
			t := c.Target.Offset + uint64(run.Target+k*run.TargetStep)*c.Target.UnitStride
			for i := range uint64(c.Count[0]) {
				for j := range uint64(c.Count[1]) {
					visit(s+i*c.Source.Stride[0]+j*c.Source.Stride[1], t+i*c.Target.Stride[0]+j*c.Target.Stride[1], c.Bytes)
				}
			}
		}
	}
}

func (g *grant) memory() []byte { return g.target.bytes }

func (c *nic) grant(id rdma.GrantID) *grant {
	return find(c.grants, func(g *grant) bool { return g.id == id })
}

// bitset is a set of byte offsets.
type bitset []uint64

func (s bitset) add(i uint64)      { s[i/64] |= 1 << (i % 64) }
func (s bitset) has(i uint64) bool { return i/64 < uint64(len(s)) && s[i/64]&(1<<(i%64)) != 0 }

func (s bitset) overlaps(other bitset) bool {
	for i := range s {
		if s[i]&other[i] != 0 {
			return true
		}
	}
	return false
}

// install puts a room's grant in force.
func (c *nic) install(r *room, f engine.Install) {
	g := &grant{id: f.Grant, room: r, writer: f.Node, target: r.engine.area(r.engine.regions, 0)}
	g.cover(f.Ranges)
	c.checkGrant(g)
	if r.engine.ring != nil || f.Tested {
		c.installInRing(g, f)
	}
	if r.engine.ring == nil || f.Tested {
		c.open(g)
	}
	r.engine.answer(r.id, &engine.GrantInstalled{Room: r.id, Grant: g.id})
}

func (g *grant) cover(ranges []kv.Range) {
	g.mask = make(bitset, (len(g.memory())+63)/64)
	for _, x := range ranges {
		for _, run := range x.Runs {
			for n := range run.Count {
				at := x.Offset + uint64(run.First+n*run.Step)*x.UnitStride
				for i := range uint64(x.Count[0]) {
					for j := range uint64(x.Count[1]) {
						row := at + i*x.Stride[0] + j*x.Stride[1]
						for b := row; b < row+x.Bytes; b++ {
							g.mask.add(b)
						}
					}
				}
			}
		}
	}
}

// open lets the writer's NIC use a grant.
func (c *nic) open(g *grant) {
	c.grants = append(c.grants, g)
	if s := c.session(g.writer); s != nil && s.up {
		s.announced[g.id] = true
	}
}

// revoke closes a grant as far as this kind of NIC can.
func (c *nic) revoke(e *attachment, f engine.Revoke) {
	c.revokeInRing(f.Grant)
	sim, g, answer := c.sim, c.grant(f.Grant), &engine.GrantRevoked{Room: f.Room, Grant: f.Grant}
	if g == nil || sim.bug("revoke-does-nothing") && !g.slot {
		answer.Closed = true
		e.answer(f.Room, answer)
		return
	}
	s := c.session(g.writer)
	if s != nil {
		answer.Session = s.gen.Number
	}
	switch {
	case g.revoked:
	case sim.plan.nic == stuck && s != nil && (sim.stickGrants || !sim.healed && sim.chance(4) == 0):
		sim.covered.add(coverStuckGrant)
		sim.stuckGrants++
		sim.noteTrouble(delayed, c.p.host, c.p.host)
		g.frozenOn, g.frozen = s.gen, sim.now+sim.between(200*time.Millisecond, 3*time.Second)
		sim.after(g.frozen-sim.now, func() { c.close(g) })
		answer.Closed = sim.bug("slot-without-fence")
	case sim.plan.nic == remote && s != nil && s.up && !s.over && !sim.bug("revoke-lies"): // the peer knows the grant only if the session is up
		g.asked = true
		c.ask(g, s)
	default:
		c.close(g)
		return
	}
	g.revoked = true
	if !g.slot {
		e.answer(f.Room, answer)
	}
}

// close closes a grant and reports that to its room, once.
func (c *nic) close(g *grant) {
	remove(&c.grants, g)
	switch {
	case g.closed:
	case g.slot:
		g.closed = true
		c.p.do(func() { c.stepRings(ring.SlotClosed{Grant: g.id}) })
	default:
		g.closed = true
		g.room.engine.answer(g.room.id, &engine.GrantRevoked{Room: g.room.id, Grant: g.id, Closed: true})
	}
}

// ask asks the peer's NIC to end its writes under a grant. closeIfEnded sends the answer.
func (c *nic) ask(g *grant, s *session) {
	sim := c.sim
	other := sim.processOf(g.writer)
	if sim.isCut(data, c.p.host, other.host) {
		sim.after(nicRetry, func() { // the connection retransmits
			if !g.closed && !s.over && !s.broken && !c.p.dead {
				c.ask(g, s)
			}
		})
		return
	}
	sim.after(sim.latency(), func() {
		t := other.nic.session(c.p.id)
		if other.dead || t == nil || t.gen != s.gen || t.broken {
			return
		}
		delete(s.announced, g.id)
		for _, x := range slices.Clone(t.writes) {
			if x.grant == g.id && !x.began {
				t.complete(x, rdma.Refused)
			}
		}
		for _, x := range slices.Clone(t.queue) {
			if x.grant == g.id {
				remove(&t.queue, x)
				t.writes = append(t.writes, x)
				t.complete(x, rdma.Refused)
			}
		}
		other.nic.closeIfEnded(c.p.id, g.id)
	})
}

// closeIfEnded confirms a peer's revoke once no write under the grant is left. After a write with an
// unknown outcome it never does: only a fence can close that grant.
func (c *nic) closeIfEnded(peer messages.Node, id rdma.GrantID) {
	sim := c.sim
	if sim.plan.nic != remote {
		return
	}
	owner := sim.processOf(peer)
	g := owner.nic.grant(id)
	t := c.session(peer)
	if g == nil || !g.asked || t == nil || t.broken || t.fencing || owner.dead {
		return
	}
	if s := owner.nic.session(c.p.id); s == nil || s.announced[id] || t.unsure[id] {
		return // the revoke has not arrived yet, or a write had an unknown outcome
	}
	if slices.ContainsFunc(t.writes, func(x *write) bool { return x.grant == id }) || slices.ContainsFunc(t.queue, func(x *write) bool { return x.grant == id }) {
		return
	}
	if sim.isCut(data, c.p.host, owner.host) {
		sim.after(nicRetry, func() { c.closeIfEnded(peer, id) })
		return
	}
	sim.after(sim.latency(), func() {
		s := owner.nic.session(c.p.id)
		if owner.dead || g.closed || s == nil || s.gen != t.gen || s.over {
			return
		}
		for _, o := range slices.Clone(s.unreported) { // the receiver gets all arrivals before the grant closes
			if o.grant == g {
				s.report(o)
			}
		}
		owner.nic.close(g)
	})
}
