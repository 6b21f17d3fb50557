package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"kvferry/engine/ring"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// directPlan says what the NICs make of the caches of engines with a ring.
type directPlan struct {
	exported    bool
	pieceBytes  uint64 // see ring.Limits; the rows of a run have a few bytes
	garbledFrom uint64 // from this generation on, the NICs move wrong bytes to and from devices; 0 means never
	refuses     bool   // the NICs refuse some test writes, and some pieces of direct writes
}

func drawDirect(rng *rand.Rand) directPlan {
	return directPlan{exported: true, pieceBytes: pick[uint64](rng, 1, 2, 3, 4), garbledFrom: pick[uint64](rng, 0, 0, 0, 1, 2, 3), refuses: rng.IntN(4) == 0}
}

// area is memory that a NIC reaches.
type area struct {
	bytes  []byte
	cache  bool
	device bool
}

// area returns one of an engine's regions, or its scratch memory.
func (e *attachment) area(regions []*messages.Region, i uint32) area {
	switch r := regions[i]; {
	case r == e.regions[0]:
		return area{e.server.memory, true, r.GetDevice()}
	case r.GetDevice():
		return area{e.probe, false, true}
	}
	return area{bytes: e.slots()}
}

// slots returns the engine's ring or scratch memory.
func (e *attachment) slots() []byte {
	if e.ring == nil {
		return e.scratch
	}
	return e.ring
}

func (c *nic) engineOf(id messages.Engine) *attachment { return c.rings.engines[id] }

func (c *nic) carryTest(effect ring.Effect) {
	switch f := effect.(type) {
	case ring.NeedScratch:
		e, answer := c.engineOf(f.Engine), ring.Scratch{Engine: f.Engine, Err: errors.New("injected fault")}
		if !c.sim.plan.rings.direct.refuses || c.sim.chance(4) > 0 {
			e.scratch = make([]byte, ring.ScratchBytes)
			answer = ring.Scratch{Engine: f.Engine, Region: &messages.Region{Bytes: ring.ScratchBytes, Keys: simKeys}}
		}
		c.sim.after(c.sim.between(0, time.Millisecond), func() { c.p.do(func() { c.stepRings(answer) }) })
	case ring.Stamp:
		copy(c.engineOf(f.Engine).slots()[f.Offset:], f.Bytes)
	case ring.Read:
		c.stepRings(ring.SlotRead{Grant: f.Grant, Bytes: slices.Clone(c.engineOf(f.Engine).slots()[f.Offset:][:f.Bytes])})
	case ring.Tested:
		c.checkTested(f)
		if !f.Intact {
			c.sim.covered.add(coverFailedTest)
		}
		if f.Pause > 0 && !f.Outbox && c.sim.plan.rings.outbox.barred { // no path may be left during the pause
			c.sim.later(f.Pause*105/100, func() {})
		}
	case ring.Retest:
	default:
		panic(fmt.Sprintf("ring: unknown effect %T", effect))
	}
}

// checkTested checks that a sound path is never given up for good.
func (c *nic) checkTested(f ring.Tested) {
	if !f.Intact && f.Pause == 0 && !f.Outbox && c.sim.plan.rings.direct.garbledFrom == 0 {
		c.sim.fail("false-alarm", "%s gives up the direct path to %s: %s", f.From, f.To, f.Why)
	}
}

// refusesTest reports whether the NIC refuses a write at once, and if so answers it.
func (c *nic) refusesTest(f ring.Move) bool {
	if !f.TestWrite || !c.sim.plan.rings.direct.refuses || c.sim.chance(2) == 0 {
		return false
	}
	c.stepRings(ring.Moved{Part: f.Part, Outcome: rdma.Refused, Err: errors.New("injected fault")})
	return true
}

// garbles reports whether a piece lands with wrong bytes, and without an error.
func (sim *simulation) garbles(q *piece, g *grant) bool {
	from := sim.plan.rings.direct.garbledFrom
	return from > 0 && q.write.session.gen.Number >= from && (q.write.source.device || g.target.device)
}
