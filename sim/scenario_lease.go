package sim

import (
	"time"

	"kvferry/internal/engine"
)

// lease is the shortest lease that a node gives.
const lease = 3 * time.Second

// leaseScenarios need a decode engine that expects the requests in its queue.
var leaseScenarios = []scenario{
	{"requests wait at decode", waitAtDecode},
	{"the router forgets a request", forgotten},
	{"a request waits at decode for ever", waitPastLimit},
}

// expect tells the node of one decode rank that a request has entered the engine's queue.
func (j *job) expect() {
	e, r := j.engine, j.request
	j.sim.covered.add(coverExpected)
	j.sim.overSocket(&e.calls, func() { e.send(engine.Expect{Room: r.room.Room, Prefill: j.from, Limit: r.limit}) })
}

// reportStarved tells the node of a prefill rank when its engine begins or ceases to lack pages.
func (e *attachment) reportStarved(starved bool) {
	if e.starved != starved {
		e.starved = starved
		e.sim.overSocket(&e.calls, func() { e.send(engine.Starved(starved)) })
	}
}

// leased begins a request that prefill computes at once and keeps for a lease.
func (sim *simulation) leased(mustComplete bool) *request {
	sim.loss = 0
	r := sim.script(tokensMost, mustComplete)
	r.eager, r.lease = true, lease
	return r
}

// waitAtDecode fills prefill with requests that wait in decode's queue for several leases. All must complete.
func waitAtDecode(sim *simulation) {
	for range sim.plan.prefill.pages * prefillPageTokens / tokensMost {
		r := sim.leased(true)
		r.decode.queued = 3 * lease
		r.call(&r.decode)
		r.call(&r.prefill)
	}
}

// forgotten never calls decode. Prefill must give the request up long before its limit.
func forgotten(sim *simulation) {
	r := sim.leased(false)
	r.decode.skip()
	r.call(&r.prefill)
	sim.expect("over-lease", 2*lease, r.prefill.jobs, "result", (*job).hasEnded)
}

// waitPastLimit lets decode expect a request for longer than prefill's limit. That renews only the lease.
func waitPastLimit(sim *simulation) {
	r := sim.leased(false)
	r.decode.queued = longLimit
	r.call(&r.decode)
	r.limit = 2 * lease
	r.call(&r.prefill)
	sim.expect("over-limit", r.limit+time.Second, r.prefill.jobs, "result", (*job).hasEnded)
	each(r.decode.jobs, (*job).abort)
}
