package sim

import (
	"slices"
	"time"

	"kvferry/engine"
)

// isLate reports whether decode takes pages for a request only when prefill has opened its room. Prefill then waits for no grant.
func (r *request) isLate() bool { return r.sim.plan.late && r.order == together }

// watch has the first rank of decode wait for prefill's room. The other ranks wait for that rank.
func (r *request) watch() {
	j := r.decode.jobs[slices.IndexFunc(r.decode.jobs, func(j *job) bool { return j.rank.PP+j.rank.CP+j.rank.TP == 0 })]
	j.watch, j.calledAt = engine.Handle(r.sim.unique()), r.sim.now
	if j.ended {
		r.followWatcher()
		return
	}
	e := j.engine
	e.watchers = append(e.watchers, j)
	j.trace("the caller watches for prefill's room")
	c := engine.Watch{Handle: j.watch, Room: r.room.Room, Prefill: j.from, Length: j.length, Hash: j.hash, Limit: r.limit, Concurrent: true}
	r.sim.overSocket(&e.calls, func() {
		if !e.detached {
			e.send(c)
		}
	})
}

// deferredMost is the longest time for which a late request waits in prefill's queue.
const deferredMost = 500 * time.Millisecond

// beginLater gives the signal for a deferred Open, and then computes the request.
func (j *job) beginLater() {
	begin := func() {
		if j.ended {
			return
		}
		j.begun = true
		j.trace("the caller begins the request")
		j.call(engine.Begin{Handle: j.handle})
		j.proceed()
	}
	j.sim.later(j.sim.between(0, deferredMost), func() { j.whenThawed(begin) })
}

// watcherOf returns the job whose watch a notice is about, or nil.
func (e *attachment) watcherOf(notice engine.Notice) *job {
	var h engine.Handle
	switch n := notice.(type) {
	case engine.Begun:
		h = n.Handle
	case engine.Failed:
		h = n.Handle
	case engine.Quiet:
		h = n.Handle
	}
	return find(e.watchers, func(j *job) bool { return j.watch == h })
}

func (j *job) onWatched(notice engine.Notice) {
	if j.ended || j.engine.detached {
		return
	}
	sim, r := j.sim, j.request
	switch n := notice.(type) {
	case engine.Begun:
		isOpen := slices.ContainsFunc(r.prefill.jobs, func(j *job) bool { return j.begun })
		if !isOpen && !sim.outcomesOf(r.room).shared {
			sim.fail("early-pages", "%s is told to take pages for room %s, which prefill has not opened", j.place, r.room)
		}
		sim.covered.add(coverBegun)
		r.schedule(&r.decode)
	case engine.Failed:
		sim.covered.add(coverFailedWatch)
		j.checkFact(n.Cause)
		j.cause = n.Cause
		j.abort()
	}
}

// followWatcher has the ranks of decode give a request up whose watch has ended in vain.
func (r *request) followWatcher() {
	hasFailed := slices.ContainsFunc(r.decode.jobs, func(j *job) bool { return j.watch != 0 && j.ended })
	if hasFailed && !r.decode.scheduled {
		r.decode.scheduled = true
		each(r.decode.jobs, (*job).abort)
	}
}
