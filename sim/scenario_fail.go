package sim

import (
	"time"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// In the scenarios of this file a request must fail, and all its callers must learn that in time.

// incompatible sends a request to a decode instance that is never paired with prefill.
func incompatible(sim *simulation) {
	r := sim.newRequest()
	r.order, r.decode.replica, r.mustComplete = together, replica{unfitName, 0}, false
	r.begin()
	sim.expectEnd("waited-out", r.jobs())
}

// wrongPrefill sends a request to one prefill instance, and names the other to decode.
func wrongPrefill(sim *simulation) {
	sim.loss = 0
	r := sim.newRequest()
	r.order, r.misnamed, r.mustComplete = together, true, false
	r.begin()
	sim.expectEnd("waited-out", r.jobs())
}

// forgetfulPrefill replaces prefill's engines after their answer, before the router calls decode.
func forgetfulPrefill(sim *simulation) {
	r := sim.scriptFound(false)
	each(r.decode.jobs, func(j *job) { j.from = engine.Prefill{Instance: prefillName} })
	r.eager = true
	r.call(&r.prefill)
	each(r.prefill.jobs, func(j *job) { j.host.process.detach(j.engine.server, 0) })
	sim.await(promptly, func() bool { return sim.busy() == "" })
	r.order = prefillFirst
	r.start(&r.decode)
	sim.expectEnd("waited-out", r.decode.jobs)
}

// missingPrefill sends decode a request for a prefill server that has died, or that has never run.
func missingPrefill(sim *simulation) {
	sim.loss = 0
	const suspectMost = 2 * time.Second // after the faults, a paired instance may still look unreachable, which restarts the wait
	name, within := "nobody", suspectMost+meetWait+atOnce
	r := sim.script(1, false)
	r.prefill.skip()
	sim.noteFact(r.room)
	if sim.chance(2) == 0 {
		name, within = prefillName, atOnce
		for _, h := range filter(sim.hosts, func(h *host) bool { return h.has(prefillName) }) {
			h.process.crash()
			defer sim.start(h)
		}
		sim.runFor(deadAfterHigh + atOnce)
	}
	each(r.decode.jobs, func(j *job) { j.from = engine.Prefill{Address: name + servicePort, Contact: name + servicePort} })
	r.start(&r.decode)
	sim.expect("waited-out", within, r.decode.jobs[:1], "result", (*job).hasEnded) // the other ranks may wait for the cause
}

// killedAmidRequests kills one node of a server, or all, for good. Requests come until the other nodes know of it, and a little longer.
// The rule fact-ignored judges them.
func killedAmidRequests(sim *simulation) {
	sim.loss = 0
	instance := pick(sim.rng, prefillName, prefillName, decodeName)
	victims := filter(sim.hosts, func(h *host) bool { return h.has(instance) })
	if sim.chance(2) == 0 {
		victims = []*host{pick(sim.rng, victims...)}
	}
	const span = deadAfterHigh + atOnce
	for range 4 {
		r := sim.newRequest()
		r.order, r.length, r.prefix, r.limit = together, 1, 0, promptly
		r.mustComplete, r.connected = false, false
		sim.later(sim.between(0, span), r.begin)
	}
	sim.runFor(sim.between(0, atOnce))
	for _, h := range victims {
		h.process.crash()
		defer sim.start(h)
	}
	sim.runFor(span + meetWait + 2*atOnce)
}

// refusal makes one decode rank end a request without opening a room. Prefill may be replaced
// before it gets the request.
func refusal(sim *simulation) {
	r := sim.script(tokensMost, false)
	j := pick(sim.rng, r.decode.jobs...)
	if sim.chance(2) == 0 {
		r.eager = true
		r.call(&r.prefill)
	}
	if sim.plan.naming && sim.chance(2) == 0 {
		j.abort()
	} else {
		j.from = engine.Prefill{Instance: prefillName, DP: sim.plan.prefill.dp}
		sim.noteFact(r.room)
	}
	r.call(&r.decode)
	if !r.prefill.started && sim.chance(2) == 0 {
		sim.runFor(200 * time.Millisecond)
		r.connected = false
		pick(sim.rng, r.prefill.jobs...).host.process.restart()
		sim.runFor(200 * time.Millisecond)
	}
	r.call(&r.prefill)
	sim.expectEnd("waited-out", r.jobs())
}

// absentDecider lets the other ranks transfer and vote. Then the decider gives up without opening the room.
func absentDecider(sim *simulation) {
	r := sim.script(tokensMost, false)
	decider := r.decode.jobs[0]
	r.eager, decider.delay = true, time.Second
	r.call(&r.prefill)
	r.call(&r.decode)
	sim.after(decider.delay/2, decider.abort)
	sim.expectEnd("waited-out", r.jobs())
}

// absentReceiver calls one decode rank only after the limit. The decider must not wait for its vote beyond the limit.
func absentReceiver(sim *simulation) {
	sim.loss = 0
	r := sim.script(1, false)
	r.eager, r.limit, r.extra, r.connected = true, 3*time.Second, 0, false
	r.decode.jobs[1].delay = 2 * r.limit
	r.callBoth()
	sim.expect("over-limit", r.limit+atOnce, r.decode.jobs[:1], "result", (*job).hasEnded)
}

// abortOnGrant makes each prefill rank give up when it gets Granted. Decode already has all tokens,
// so it grants only the ranks that write metadata or the request's state. It sends Excused to the other ranks.
// Random loss may hit an Excused message, and the room may fail before the resend. Decode must still resend
// the message, or the excused rank would wait until it times out.
func abortOnGrant(sim *simulation) {
	r := sim.newRequest()
	r.order, r.prefix, r.mustComplete, r.abortOnGrant, sim.loss = together, r.length, false, true, 100
	r.begin()
	sim.expectEnd("waited-out", r.jobs())
}

// lateFenceReport fails a room while a write is in flight on a new generation. The report that the
// old generation is fenced arrives just then, and must not free the pages.
func lateFenceReport(sim *simulation) {
	r := sim.script(1, false)
	r.lastChunkDelay, r.connected, sim.writeDelay = time.Second, false, time.Second
	r.call(&r.prefill)
	r.call(&r.decode)
	j := r.decode.jobs[0]
	j.host.process.supervisor.stall(1500 * time.Millisecond)
	j.host.process.fenceLink(r.prefill.jobs[0].host.process.id, rdma.Generation{}, "injected fault")
	sim.after(1400*time.Millisecond, j.abort)
}

// stuckWriter fails a room while its sender is stopped in the middle of a copy. Neither the fence, the next
// generation nor a late Quiet may free the pages.
func stuckWriter(sim *simulation) {
	r := sim.script(1, false)
	r.connected, sim.writeDelay, sim.stickGrants = false, 1500*time.Millisecond, true
	sim.muted = func(m *messages.Room) bool { return m.GetQuiet() != nil }
	r.callBoth()
	sim.runFor(100 * time.Millisecond)
	j := r.decode.jobs[0]
	j.abort()
	sim.runFor(jitterMost)
	j.host.process.fenceLink(r.prefill.jobs[0].host.process.id, rdma.Generation{}, "injected fault")
	sim.runFor(300 * time.Millisecond)
	sim.muted = nil
}

// endWhileQueued ends a request at one rank before the two sides have met. At that point the request
// waits for pages in a pooled decode engine, or looks for its prefill in a naming one.
func endWhileQueued(sim *simulation) {
	if !sim.plan.naming {
		defer sim.fillPool(false)()
	}
	r := sim.script(tokensMost, false)
	r.lastChunkDelay = longLimit
	r.call(&r.decode)
	if sim.plan.naming || sim.chance(4) == 0 {
		sim.endAt(pick(sim.rng, r.decode.jobs...))
		r.call(&r.prefill)
	} else {
		r.call(&r.prefill)
		sim.endAt(pick(sim.rng, r.jobs()...))
	}
	sim.expectEnd("waited-out", r.jobs())
}

// endWhileOpen ends a request at one rank after decode has granted it. Prefill computes or waits for pages.
func endWhileOpen(sim *simulation) {
	if !sim.plan.naming && sim.chance(2) == 0 {
		defer sim.fillPool(true)()
	}
	r := sim.script(tokensMost, false)
	r.lastChunkDelay = longLimit
	r.call(&r.prefill)
	r.call(&r.decode)
	sim.endAt(pick(sim.rng, r.jobs()...))
	sim.expectEnd("waited-out", r.jobs())
}

// endAt ends a job in one of four ways: its caller gives up, its engine is detached, its node is
// killed, or the actor of its room crashes.
func (sim *simulation) endAt(j *job) {
	const detaches, isKilled, crashes = 0, 1, 2
	loss, way := sim.loss, sim.chance(4)
	if way == isKilled || j.prefill() || sim.chance(3) == 0 {
		// Let the peers learn of the request before the job ends. Otherwise they may never learn that it has
		// ended: only a running decode node resends that news, as a drop (see engine.Drops).
		sim.loss = 0
		sim.runFor(500 * time.Millisecond)
		if !sim.trusted() { // an earlier fault can still make a link suspect, which holds back new rooms
			sim.await(promptly, sim.trusted)
			sim.runFor(500 * time.Millisecond)
		}
	}
	sim.loss, j.request.connected = loss, false
	switch p, room := j.host.process, j.engine.rooms[j.request.room]; {
	case way == detaches:
		sim.scenario += ", detach"
		p.detach(j.engine.server, 0)
	case way == isKilled:
		sim.scenario += ", kill"
		p.restart()
	case way == crashes && room != nil:
		sim.scenario += ", crash"
		room.crash()
	default:
		sim.scenario += ", abort"
		j.abort()
	}
}

// trusted reports whether no link is suspect.
func (sim *simulation) trusted() bool {
	return every(sim.hosts, func(h *host) bool { return every(h.process.links, func(l *link) bool { return !l.suspect }) })
}

// disagreement gives some ranks a different length, hash or prefill DP group. No decode rank may complete.
// Where the parallelism of the two sides allows it, each sender gets the same values as its
// receivers, so only the decider can notice the mismatch.
func disagreement(sim *simulation) {
	r := sim.script(tokensMost, false)
	odd := filter(r.jobs(), func(j *job) bool { return j.rank != kv.Rank{} })
	if len(r.decode.jobs) == 1 {
		odd = r.decode.jobs
	}
	switch {
	case len(r.decode.jobs) > 1 && sim.plan.prefill.dp > 1:
		each(r.decode.jobs, func(j *job) { j.from.DP = 0 })
		each(odd, func(j *job) { j.from.DP = 1 })
		r.prefill.jobs, r.eager = append(r.prefill.jobs, r.newJobs(replica{prefillName, 1}, engine.Prefill{})...), true
	case sim.plan.hashes && sim.chance(3) > 0:
		each(odd, func(j *job) { j.hash += "!" })
	default:
		each(odd, func(j *job) { j.length -= 2 })
	}
	each(r.decode.jobs, func(j *job) { j.mustFail = true })
	sim.noteFact(r.room)
	r.limit, r.connected = 3*time.Second, false
	r.call(pick(sim.rng, &r.prefill, &r.decode))
	r.start(&r.prefill)
	r.start(&r.decode)
}

// expiry makes one side wait twice: first in its queue, then for the other side. Both waits count towards one limit.
func expiry(sim *simulation) {
	const limit, slack = 4 * time.Second, 500 * time.Millisecond
	sim.loss = 0
	prefill, endFirstWait := !sim.plan.naming && sim.chance(2) == 0, func() {}
	if !sim.plan.naming {
		endFirstWait = sim.fillPool(prefill)
	}
	r := sim.script(tokensMost, false)
	waiter, other := &r.decode, &r.prefill
	if prefill {
		waiter, other = other, waiter
	}
	isFound := sim.plan.naming && sim.chance(2) == 0
	if isFound { // decode finds its prefill, which never computes
		r.prefill.scheduled, r.extra, endFirstWait = true, 0, func() { r.start(other) }
	} else {
		other.skip()
	}
	r.limit = limit
	r.start(waiter)
	sim.later(pick(sim.rng, limit/2, limit/2, limit+2*slack), endFirstWait)
	if !sim.plan.naming || isFound {
		sim.expect("over-limit", limit+slack, waiter.jobs, "result", (*job).hasEnded)
		return
	}
	// Only the decider keeps the limit for an unknown request. It has no room, so the other ranks may wait for the cause: see transfer.Limits.Word.
	sim.expect("over-limit", limit+slack, waiter.jobs[:1], "result", (*job).hasEnded)
	sim.expect("over-limit", sim.plan.limits.Word+slack, waiter.jobs, "result", (*job).hasEnded)
}
