package sim

import (
	"slices"
	"time"

	"kvferry/kv"
)

// scenario is a scripted workload. It runs on the healed cluster, where no fault can explain a
// failure or a delay, so its rules are stricter than those for random requests.
type scenario struct {
	name string
	run  func(*simulation)
}

// promptly is how long a scenario waits for an event that must happen without any timeout firing. It
// allows for gossip's delay and for lost messages, and is well below longLimit.
const promptly = 15 * time.Second

// drawScenario draws a scenario that fits the deployment. Some scenarios need a rare kind of
// deployment. If the run has such a deployment, drawScenario prefers the scenario that needs it.
func (sim *simulation) drawScenario() scenario {
	switch p, d := sim.plan.prefill, sim.plan.decode; {
	case slices.Contains(sim.plan.decodes, unfitName):
		return scenario{"incompatible instances", incompatible}
	case len(sim.plan.prefills) > 1 && !sim.plan.offers && sim.chance(3) == 0:
		return scenario{"a request names the wrong prefill", wrongPrefill}
	case sim.plan.expects && sim.chance(3) == 0:
		return pick(sim.rng, leaseScenarios...)
	case len(sim.plan.replicas) > 1 && sim.plan.sheds && sim.chance(3) > 0:
		return scenario{"one replica stalls", stalledReplica}
	case sim.plan.expects && !sim.plan.sheds:
		return pick(sim.rng, stepScenarios...)
	case sim.plan.hashes && p.tp == d.tp && p.pp == d.pp && p.tp*p.pp > 1 && sim.chance(2) == 0: // no two decode ranks receive from the same prefill rank
		return scenario{"ranks disagree", disagreement}
	}
	all := []scenario{
		{"a queued request ends", endWhileQueued},
		{"an open room ends", endWhileOpen},
		{"decode refuses", refusal},
		{"ranks disagree", disagreement},
		{"the limit expires", expiry},
		{"burst", burst},
		{"one half comes late", lateHalf},
	}
	if sim.plan.naming {
		all = append(all, scenario{"slow callers", slowCallers}, scenario{"prefill gives up", abortOnGrant}, scenario{"the decider never asks", absentDecider},
			scenario{"prefill forgets a request that it has answered", forgetfulPrefill}, scenario{"the prefill server is missing", missingPrefill},
			scenario{"a server is killed as requests come", killedAmidRequests})
	} else {
		all = append(all, scenario{"decode first", decodeBatch}, scenario{"burst", burst}, scenario{"ranks queue in opposite orders", oppositeQueues})
	}
	if d := sim.plan.decode; sim.plan.naming && d.tp*d.pp > 1 {
		all = append(all, scenario{"a receiver never asks", absentReceiver})
	}
	if len(sim.plan.decodes) > 1 {
		all = []scenario{pick(sim.rng, all...), {"another decode instance is lost", otherDecodeLost}}
	}
	if sim.plan.nic == remote {
		all = append(all, scenario{"a fence is reported late", lateFenceReport})
	}
	if sim.plan.nic == stuck {
		all = append(all, scenario{"a writer is stuck", stuckWriter})
	}
	return pick(sim.rng, all...)
}

func (sim *simulation) runScenario(s scenario) {
	sim.scenario = s.name
	sim.covered.add(coverScenario)
	sim.trace("", "", "", "scenario: %s", s.name)
	s.run(sim)
}

// script begins a request between the first replicas, and leaves it to the scenario to call its sides.
func (sim *simulation) script(length uint64, mustComplete bool) *request {
	r := sim.newRequest()
	r.order, r.length, r.prefix, r.mustComplete = scripted, length, 0, mustComplete
	r.prefill.dp, r.decode.replica = 0, sim.plan.replicas[0]
	// If several prefill ranks hold the same bytes, the room number selects the rank that writes them. A naming
	// engine's room number includes the attempt, so varying the attempt varies that choice.
	r.id.Attempt += uint32(r.id.Room % 2)
	r.begin()
	return r
}

// call starts one side of a request. It waits until all ranks have the request, so that they see
// requests in the same order.
func (r *request) call(s *side) {
	r.start(s)
	r.sim.runFor(jitterMost + 2*lagMost)
}

// expect checks that all jobs reach a state within a time.
func (sim *simulation) expect(rule string, within time.Duration, jobs []*job, state string, reached func(*job) bool) {
	if !sim.await(within, func() bool { return every(jobs, reached) }) {
		j := find(jobs, func(j *job) bool { return !reached(j) })
		sim.fail(rule, "room %s at %s has no %s after %v", j.request.room, j.place, state, within)
	}
}

// expectEnd checks that all jobs end promptly.
func (sim *simulation) expectEnd(rule string, jobs []*job) {
	sim.expect(rule, promptly, jobs, "result", (*job).hasEnded)
}

// fillPool completes requests whose callers keep their pages on one side, until a request of
// tokensMost no longer fits there. It returns a function that frees the pages.
func (sim *simulation) fillPool(prefill bool) (free func()) {
	tokens := sim.plan.decode.pages * decodePageTokens
	if prefill {
		tokens = sim.plan.prefill.pages * prefillPageTokens
	}
	var holders []*job
	for range tokens / tokensMost {
		r := sim.script(tokensMost, true)
		r.prefill.keep, r.decode.keep = prefill, !prefill
		r.call(&r.prefill)
		r.call(&r.decode)
		sim.expectEnd("dead-end", r.jobs())
		holders = append(holders, r.jobs()...)
	}
	return func() { each(holders, (*job).release) }
}

// stalledReplica fills prefill with requests for a decode replica that takes none. A request for
// the other replica must still complete.
func stalledReplica(sim *simulation) {
	healthy := func(length uint64) {
		r := sim.newRequest()
		r.length, r.prefix, r.prefill.dp, r.decode.replica = length, 0, 0, sim.plan.replicas[1]
		r.begin()
		sim.expectEnd("starved", r.jobs())
	}
	// Prefill may still mark the healthy replica as backlogged from before the heal phase. This first
	// request clears the mark.
	healthy(1)
	length, asks := uint64(prefillPageTokens), !sim.plan.naming && sim.chance(3) > 0
	if asks { // the requests wait in decode's queue; otherwise decode never gets them
		length = tokensMost
		defer sim.fillPool(false)()
	}
	expects := sim.plan.expects && sim.chance(3) > 0 // they wait in the queue of a naming engine
	for range sim.plan.prefill.pages*prefillPageTokens/int(length) + sim.chance(3) {
		r := sim.script(length, false)
		r.eager, r.decode.queued = true, longLimit
		r.call(&r.prefill)
		if asks || expects {
			r.call(&r.decode)
		}
		defer each(r.jobs(), (*job).abort)
	}
	sim.runFor(sim.between(0, 2*time.Second))
	healthy(length)
}

// burst sends more requests than the pools hold. The two sides get them in the same or in opposite order.
func burst(sim *simulation) {
	var all []*request
	for range 3 + sim.chance(3) {
		all = append(all, sim.script(uint64(tokensMost-sim.chance(8)), true))
	}
	atDecode := slices.Clone(all)
	if sim.chance(3) > 0 {
		slices.Reverse(atDecode)
		for _, r := range all {
			r.mayBeShed = true
		}
	}
	for i, r := range all {
		r.start(&r.prefill)
		atDecode[i].call(&atDecode[i].decode)
	}
	for _, r := range all {
		sim.expectEnd("dead-end", r.jobs())
	}
}

// oppositeQueues queues requests at a full decode instance, in one order at the decider and in the
// opposite order at the other ranks. Once the pool is free, each request must complete, unless prefill
// fails it to break a deadlock (see request.mayBeShed).
func oppositeQueues(sim *simulation) {
	const requests, gap = 5, 2 * jitterMost
	sim.loss = 0
	free := sim.fillPool(false)
	var all []*request
	for i := range time.Duration(requests) {
		r := sim.script(tokensMost, true)
		for _, j := range r.decode.jobs {
			j.delay = i * gap
			if j.rank != (kv.Rank{DP: j.rank.DP}) {
				j.delay = (requests - i) * gap
			}
		}
		r.mayBeShed = true
		r.start(&r.decode)
		all = append(all, r)
	}
	sim.runFor(2 * time.Second)
	free()
	for _, r := range all {
		r.call(&r.prefill)
	}
	for _, r := range all {
		sim.expectEnd("dead-end", r.jobs())
	}
}

// decodeBatch fills the whole decode pool with rooms that prefill has not announced, which exceeds
// engine.Limits.UnannouncedShare. It calls prefill only when all requests have pages.
func decodeBatch(sim *simulation) {
	var all []*request
	for left := sim.plan.decode.pages * decodePageTokens; left > 0; left -= tokensMost {
		r := sim.script(uint64(min(left, tokensMost)), true)
		r.call(&r.decode)
		all = append(all, r)
	}
	for _, r := range all {
		sim.expect("dead-end", promptly, r.decode.jobs, "pages", (*job).hasPages)
	}
	for _, r := range all {
		r.call(&r.prefill)
	}
}

// lateHalf makes one half of a request come late by any time below its limit. The request must complete.
func lateHalf(sim *simulation) {
	sim.loss = 0
	r := sim.anyRequest()
	r.prefix = pick(sim.rng, r.prefix, r.length) // with everything cached, some ranks have nothing to send
	r.limit = pick(sim.rng, longLimit/3, longLimit/3, longLimit)
	r.delayHalf(r.limit*95/100 - time.Second) // clocks drift, and the late half needs a moment
	r.begin()
}

// otherDecodeLost restarts a node of one decode instance, while prefill has a request that comes late to the other.
func otherDecodeLost(sim *simulation) {
	r := sim.script(1, true)
	r.call(&r.prefill)
	sim.hostOf(secondName).process.restart()
	r.decode.delay = sim.between(0, longLimit/3)
	r.start(&r.decode)
}

// slowCallers makes a naming prefill engine use most of its limit. The request must complete.
func slowCallers(sim *simulation) {
	if !sim.plan.sglang && sim.plan.order == together && sim.chance(2) == 0 {
		slowAfterOpening(sim)
		return
	}
	r, long := sim.newRequest(), longLimit*6/10
	r.prefix = pick(sim.rng, r.prefix, r.length) // with everything cached, some ranks have nothing to send
	r.lastChunkDelay = long
	if r.order == prefillFirst {
		r.decode.delay = long // each delay fits, because prefill's limit restarts at the last chunk
	}
	r.begin()
}

// slowAfterOpening lets prefill compute for longer than vLLM's decode waits for a request that prefill does not have.
func slowAfterOpening(sim *simulation) {
	sim.loss = 0
	r := sim.script(tokensMost, true)
	r.lastChunkDelay = 5 * time.Second
	r.call(&r.prefill)
	r.limit, r.extra = 3*time.Second, longLimit
	r.call(&r.decode)
}
