package sim

import (
	"time"

	"kvferry/engine"
)

// lease is the shortest lease that a node gives.
const lease = 3 * time.Second

// leaseScenarios need a decode engine that expects the requests in its queue.
var leaseScenarios = []scenario{
	{"requests wait at decode", waitAtDecode},
	{"the router forgets a request", forgotten},
	{"a request waits at decode for ever", waitPastLimit},
}

// stepScenarios also need a prefill engine that sheds no stalled requests.
var stepScenarios = []scenario{
	{"decode is behind", behind},
	{"decode makes no step beside an idle prefill", compiles},
	{"decode hangs", hangs},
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
		e.sim.overSocket(&e.calls, func() { e.send(engine.Starved{Full: starved}) })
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

// step tells the nodes of a request's decode ranks that their engine makes a step.
func (r *request) step() {
	for _, j := range filter(r.decode.jobs, (*job).connect) {
		e := j.engine
		r.sim.overSocket(&e.calls, func() { e.send(engine.Stepped{}) })
	}
}

// fillPrefill fills prefill with requests that wait in decode's queue for several leases. Decode makes a step as they come.
func (sim *simulation) fillPrefill(mustComplete bool) (all []*request) {
	for range sim.plan.prefill.pages * prefillPageTokens / tokensMost {
		r := sim.leased(mustComplete)
		r.decode.queued = 3 * lease
		r.step()
		r.call(&r.decode)
		r.call(&r.prefill)
		all = append(all, r)
	}
	sim.runFor(time.Second)
	return all
}

// starve sends a request for which a full prefill has no pages. Decode's queue has it behind the others.
func (sim *simulation) starve() *request {
	r := sim.leased(true)
	r.lease, r.decode.queued = 0, 3*lease
	r.call(&r.decode)
	r.call(&r.prefill)
	return r
}

// behind lets decode make steps while prefill lacks pages for several leases. All requests must complete.
func behind(sim *simulation) {
	first := sim.fillPrefill(true)[0]
	sim.starve()
	for !every(first.jobs(), (*job).hasEnded) && sim.now < first.beganAt+4*lease {
		first.step()
		sim.runFor(time.Second / 2)
	}
}

// compiles lets decode make no step for several leases, while prefill lacks no pages. All requests must complete.
func compiles(sim *simulation) { sim.fillPrefill(true) }

// hangs lets decode make no step while prefill lacks pages. Prefill must make room, although decode's node expects the requests.
func hangs(sim *simulation) {
	kept := sim.fillPrefill(false)
	r := sim.starve()
	sim.expect("over-lease", 2*lease, r.prefill.jobs, "pages", (*job).hasPages)
	for _, r := range kept {
		each(r.jobs(), (*job).abort)
	}
}
