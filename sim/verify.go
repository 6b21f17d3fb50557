package sim

import (
	"slices"
	"time"

	"kvferry/engine"
	"kvferry/engine/ring"
	"kvferry/engine/sums"
	"kvferry/messages"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// damage flips one bit of some bytes of a room, with a chance of 1 in n.
func (sim *simulation) damage(room messages.RoomID, b []byte, n int, what counter) {
	if sim.plan.damages && !sim.healed && len(b) > 0 && sim.chance(n) == 0 {
		sim.covered.add(what)
		sim.trace("", "", room.String(), "a bit is flipped")
		sim.outcomesOf(room).damaged = true
		sim.noteFact(room)
		b[sim.chance(len(b))] ^= 1 << sim.chance(8)
	}
}

// damageLanded may change a byte under a grant, after all of them have landed.
func (c *nic) damageLanded(id rdma.GrantID) {
	g := find(slices.Concat(c.grants, c.rings.grants), func(g *grant) bool { return g.id == id })
	if !c.sim.plan.damages || g == nil {
		return
	}
	var granted []int
	for b := range g.memory() {
		if g.mask.has(uint64(b)) {
			granted = append(granted, b)
		}
	}
	at := pick(c.sim.rng, granted...)
	c.sim.damage(g.room.id, g.memory()[at:at+1], 8, coverDamagedLanded)
}

// sum takes a room's Sum to the transport.
func (c *nic) sum(r *room, f ring.Sum) {
	if !r.engine.detached {
		c.damageLanded(f.Grant)
		c.stepRings(f)
	}
}

// orderSum has a server sum its cache, or its node if the cache is mapped.
func (e *attachment) orderSum(o ring.SumOrder) {
	sim := e.sim
	carryOut := func() ring.Done {
		sim.covered.add(coverSum)
		return ring.Done{Engine: e.id, Sums: []sums.Answer{(*sums.Order)(&o).Apply(func(uint64) []byte { return e.server.memory })}}
	}
	if e.ring == nil {
		e.p.after(sim.between(0, 2*time.Millisecond), func() {
			done := carryOut()
			e.p.nic.inbox.put(func() { e.p.nic.stepRings(done) })
		})
		return
	}
	e.enqueue(o.Room, func() {
		if e.callers[o.Room].freed {
			sim.fail("order-after-free", "%s sums for room %s, whose pages were given back", e.server.name, o.Room)
		}
		done := carryOut()
		if sim.plan.rings.fails && !sim.healed && sim.chance(30) == 0 { // a kernel that has not run
			clear(done.Sums[0].Results)
			sim.noteFact(o.Room)
		}
		sim.overSocket(&e.calls, func() { e.p.nic.inbox.put(func() { e.p.nic.stepRings(done) }) })
	})
}

// path returns the path of a write that is not a part of a ring.
func (x *write) path() string {
	if x.direct != nil {
		return string(paths.Direct)
	}
	return string(paths.Mapped)
}

// checkCorrupt checks that a room is corrupt only if one of its bytes was changed. A caller that names the wrong pages
// may have those changed under its room.
func (e *attachment) checkCorrupt(id messages.RoomID, cause *messages.Cause) {
	if cause.GetKind() != messages.CauseKind_CAUSE_CORRUPT {
		return
	}
	e.sim.covered.add(coverCorrupt)
	if !e.sim.outcomesOf(id).damaged && !e.sim.plan.has(callerErrors) {
		e.sim.fail("false-alarm", "room %s fails at %s, although no byte was changed: %s", id, e.server.name, cause.GetText())
	}
}

// checkVerified checks that a complete room has compared its sums. Reports are emitted only in runs that verify.
func (e *attachment) checkVerified(r *engine.Report) {
	if !r.Prefill && r.Outcome.GetComplete() && r.Bytes > 0 && r.Check != "equal" {
		e.sim.fail("unchecked", "room %s completes at %s with the result %q", r.Room, e.server.name, r.Check)
	}
}
