package sim

import (
	"slices"
	"time"

	"kvferry/engine"
)

// In these scenarios the process of a naming engine freezes. They need engines that give signs of life.
var freezeScenarios = []scenario{
	{"a server pauses", shortFreeze},
	{"a server falls silent", longFreeze},
	{"a server falls silent", longFreeze},
	{"prefill falls silent after computing", freezeAfterComputing},
}

// atOnce is how long a failure may take to reach all ranks if no message is lost.
const atOnce = time.Second

// shortFreeze freezes a server for less than the limit, at any step of a request. The request must complete.
func shortFreeze(sim *simulation) {
	sim.loss = 0
	r := sim.anyRequest()
	r.begin()
	sim.runFor(sim.between(0, 4*jitterMost))
	most, victim := silenceTimeout*9/10-aliveEvery, pick(sim.rng, r.jobs()...)
	if sim.plan.rings.outbox.barred && victim.prefill() { // it gets a third of the ring's limit Answer to make an outbox, which may be the only path
		most = min(most, sim.plan.limits.Stall/4)
	}
	victim.server().freeze(sim.between(0, most))
}

// longFreeze freezes a server beyond the limit, at any step of a request. That request must end at the other servers,
// and so must a new one. After the thaw a third must complete.
func longFreeze(sim *simulation) {
	sim.loss = 0
	r := sim.scriptFound(false)
	r.lastChunkDelay = pick(sim.rng, 0, longLimit)
	r.decode.queued = pick(sim.rng, 0, 0, silenceTimeout+3*atOnce)
	victim := pick(sim.rng, r.jobs()...)
	r.call(&r.decode)
	r.start(&r.prefill)
	sim.runFor(sim.between(4*lagMost, 3*jitterMost))
	victim.server().freeze(silenceTimeout + 3*atOnce)
	expectEnd := func(r *request, within time.Duration) {
		jobs := r.jobs()
		if victim.prefill() { // if the decider has no room yet, decode's other ranks wait for the cause: see transfer.Limits.Word
			jobs = jobs[:len(r.prefill.jobs)+1]
		}
		sim.expect("waited-out", within, jobs, "result", func(j *job) bool { return j.ended || !j.called || j.engine.thawAt > sim.now })
	}
	sim.runFor(silenceTimeout + atOnce/2)
	if !victim.prefill() || r.decode.jobs[0].called { // otherwise prefill may have computed the request, and keep it
		expectEnd(r, atOnce/2)
	}
	// Prefill cannot know that a request is for a silent decode server, unless another rank of that gets it.
	if victim.prefill() || len(r.decode.jobs) > 1 {
		next := sim.scriptFound(false)
		next.callBoth()
		sim.runFor(2 * jitterMost)
		if slices.ContainsFunc(next.decode.jobs, (*job).reachedEngine) { // otherwise it waits for pages
			expectEnd(next, atOnce)
		}
	}
	sim.settle("after the thaw")
	sim.script(1, true).callBoth()
}

// freezeAfterComputing freezes a prefill server that has computed a request. Unless it has a ring, its node can send the cache alone.
func freezeAfterComputing(sim *simulation) {
	sim.loss = 0
	r := sim.scriptFound(sim.plan.rings.prefill.slots == 0)
	each(r.decode.jobs, func(j *job) { j.from = engine.Prefill{Instance: prefillName} })
	r.eager = true
	r.call(&r.prefill)
	sim.await(promptly, func() bool { return every(r.prefill.jobs, func(j *job) bool { return j.computed }) })
	pick(sim.rng, r.prefill.jobs...).server().freeze(silenceTimeout + 3*atOnce)
	sim.runFor(silenceTimeout + atOnce/2)
	r.call(&r.decode)
	if !r.mustComplete && len(r.prefill.jobs) == 1 {
		sim.expect("waited-out", atOnce, r.decode.jobs[:1], "result", (*job).hasEnded)
	}
}

// scriptFound is like script, for a request of one token whose prefill ranks decode can tell without asking.
func (sim *simulation) scriptFound(mustComplete bool) *request {
	r, p, from := sim.script(1, mustComplete), &sim.plan, engine.Prefill{Instance: prefillName}
	if len(p.prefills) == 1 && !p.bothRoles && p.prefill.dp == 1 && sim.chance(2) == 0 {
		from = engine.Prefill{DP: -1}
	}
	each(r.decode.jobs, func(j *job) { j.from = from })
	r.connected = false
	return r
}
