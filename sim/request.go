package sim

import (
	"slices"
	"strings"
	"time"

	"kvferry/engine"
	"kvferry/messages"
)

// order is the order in which a router calls the two sides.
type order uint8

const (
	together     order = iota
	prefillFirst       // decode is called when prefill has computed everything
	decodeFirst        // prefill is called when decode has pages
	scripted           // a scenario calls each side
)

const (
	attemptsMost = 3

	// longLimit is the time limit of a request that must complete. If a grant is sent in many parts,
	// reordered messages can delay it by several seconds.
	longLimit = 30 * time.Second
)

// prompt is what a caller knows about the tokens of a request.
type prompt struct {
	id             messages.RoomID // the request's number and attempt; it determines the bytes
	hash           string
	length, prefix uint64
}

// request is one attempt of a user's request, as a router sends it to all ranks of both sides.
type request struct {
	prompt
	sim             *simulation
	room            messages.RoomID
	order           order
	limit           time.Duration
	extra           time.Duration // what a naming engine adds to the limit once the other side has the request
	prefill, decode side
	lease           time.Duration // at a naming prefill engine; 0 means none
	lastChunkDelay  time.Duration
	mustComplete    bool
	mayBeShed       bool // prefill may fail it with "no capacity" to break a deadlock
	eager           bool // a naming prefill engine computes without waiting for grants
	sudden          bool // see suddenRequest
	abortOnGrant    bool // a prefill rank gives up when it is granted
	connected       bool // no fault separates its nodes, so each side must learn the other's outcome
	offered         bool // decode has taken it before prefill's answer
	misnamed        bool // decode is told of another prefill instance than the one that gets it
	paused          bool // only pauses of the network happen to it, or slow links
	slow            bool // see slow.go
	retried, over   bool

	// For the oracle.
	beganAt, chunkAt time.Duration // chunkAt is the time of its first chunk
	full             bool          // see noteFull
	excused          bool          // see checkFact
}

// side is the prefill or decode half of a request.
type side struct {
	replica
	jobs      []*job
	delay     time.Duration // before the router calls it
	queued    time.Duration // in the queue of a naming decode engine, before it asks for pages
	keep      bool          // its callers keep their pages until a scenario frees them
	started   bool
	scheduled bool // it has asked the allocator of a naming engine for pages
}

// newRequest draws a request. Its fields may be changed until begin is called.
func (sim *simulation) newRequest() *request {
	p := &sim.plan
	r := &request{sim: sim, order: p.order, limit: p.limit, extra: pick(sim.rng, 0, p.limit/2), mustComplete: sim.healed || p.mild()}
	sim.numbers++
	r.id, r.length = messages.RoomID{Room: sim.numbers, Attempt: 1}, 1+uint64(sim.chance(tokensMost))
	if sim.chance(3) == 0 {
		r.prefix = min(r.length, uint64(sim.chance(int(r.length)+4)))
	}
	r.prefill.replica, r.decode.replica = replica{prefillName, sim.chance(p.prefill.dp)}, pick(sim.rng, p.replicas...)
	if r.mustComplete {
		r.limit = longLimit
	}
	r.connected = sim.healed || !slices.ContainsFunc(p.kinds, faultKind.disconnects)
	return r
}

// anyRequest draws a request that may go in either direction or to either prefill instance. It may have a lease, or a late half.
func (sim *simulation) anyRequest() *request {
	r, p := sim.newRequest(), &sim.plan
	if p.bothRoles && sim.chance(2) == 0 {
		sim.covered.add(coverBackwards)
		r.prefill.replica, r.decode.replica = replica{backPrefillName, 0}, replica{backDecodeName, sim.chance(p.prefill.dp)}
	}
	if p.expects && !r.mustComplete && sim.chance(2) == 0 {
		r.lease, r.decode.queued = lease, pick(sim.rng, 0, sim.between(0, 2*lease))
	}
	if len(p.prefills) > 1 {
		r.prefill.replica = pick(sim.rng, r.prefill.replica, replica{otherPrefillName, 0})
		r.misnamed = r.concurrent() && !r.mustComplete && sim.chance(3) == 0
	}
	if !r.mustComplete && sim.chance(8) == 0 {
		r.delayHalf(r.limit)
	}
	return r
}

// concurrent reports whether the router asks both sides at once.
func (r *request) concurrent() bool { return r.order == together || r.order == scripted }

// delayHalf makes one half of the request come late, by less than most.
func (r *request) delayHalf(most time.Duration) {
	r.sim.covered.add(coverLateHalf)
	late := &r.decode
	if r.order == decodeFirst || r.order == together && r.sim.chance(2) == 0 {
		late = &r.prefill
	}
	late.delay = r.sim.between(0, most)
}

// begin creates the jobs and calls the side that comes first.
func (r *request) begin() {
	sim := r.sim
	r.room = r.id
	if sim.plan.naming { // naming engines use a new room number for each attempt
		r.room = messages.RoomID{Room: r.id.Room*10 + uint64(r.id.Attempt)}
	}
	if sim.plan.hashes {
		r.hash = r.id.String()
		if len(sim.requests) > 0 && sim.strikes(sameNumber, 2) {
			r.shareRoom(pick(sim.rng, sim.requests...))
		}
	}
	sim.requests, r.beganAt = append(sim.requests, r), sim.now
	sim.result.Rooms++
	from := r.namePrefill()
	sim.trace("", "", r.room.String(), "request from %v (named %+v) to %v: %d tokens, %d cached, limit %v", r.prefill.replica, from, r.decode.replica, r.length, r.prefix, r.limit)
	r.prefill.jobs, r.decode.jobs = r.newJobs(r.prefill.replica, from), r.newJobs(r.decode.replica, from)
	if r.order == together || r.order == prefillFirst {
		r.start(&r.prefill)
	}
	if r.order == together || r.order == decodeFirst {
		r.start(&r.decode)
	}
}

func (r *request) newJobs(group replica, from engine.Prefill) (jobs []*job) {
	for _, h := range r.sim.hosts {
		for _, at := range h.places {
			if at.replica() == group {
				jobs = append(jobs, &job{sim: r.sim, request: r, host: h, place: at, prompt: r.prompt, from: from, handle: engine.Handle(r.sim.unique())})
			}
		}
	}
	return jobs
}

func (r *request) jobs() []*job { return slices.Concat(r.prefill.jobs, r.decode.jobs) }

// shareRoom reuses the room number of another request, as some routers do for the prompts of one call.
func (r *request) shareRoom(other *request) {
	r.sim.covered.add(coverSameNumber)
	r.room, r.connected, other.connected = other.room, false, false
	r.sim.outcomesOf(r.room).shared = true
	r.sim.noteFact(r.room)
	if r.sim.chance(2) == 0 { // only the hash differs
		r.prefill.replica, r.length, r.prefix = other.prefill.replica, other.length, other.prefix
		if r.sim.plan.bothRoles {
			r.decode.replica = other.decode.replica
		}
	}
}

// otherPrefill returns the prefill instance that does not get the request. The run need not have it.
func (r *request) otherPrefill() string {
	if r.prefill.instance == otherPrefillName {
		return prefillName
	}
	return otherPrefillName
}

// namePrefill draws what decode knows about the request's prefill.
func (r *request) namePrefill() engine.Prefill {
	if !r.sim.plan.naming {
		return engine.Prefill{Instance: prefillName, DP: r.prefill.dp}
	}
	name, dp := r.prefill.instance, r.prefill.dp
	if r.misnamed {
		r.sim.covered.add(coverMisnamed)
		r.sim.noteFact(r.room)
		name, dp, r.connected = r.otherPrefill(), 0, false
	}
	address, alias := name+servicePort, name+aliasPort
	all := []engine.Prefill{
		{Address: address, Contact: address}, {Instance: name, Contact: address}, {Instance: name},
		{Address: alias, Contact: alias}, {},
	}
	if r.misnamed {
		all = all[:3]
	}
	from := pick(r.sim.rng, all...)
	from.DP = pick(r.sim.rng, dp, dp, -1)
	return from
}

// start calls the ranks of one side, once.
func (r *request) start(s *side) {
	if s.started {
		return
	}
	s.started = true
	r.sim.later(s.delay, func() {
		jobs := filter(s.jobs, (*job).connect)
		if r.sim.plan.expects && s == &r.decode && len(jobs) > 0 {
			pick(r.sim.rng, jobs...).expect()
			r.sim.after(s.queued, func() { r.schedule(s) })
			return
		}
		if r.isLate() && s == &r.decode {
			r.watch()
			return
		}
		if r.sim.plan.naming && (s == &r.decode || r.order == prefillFirst || r.eager || r.isLate()) {
			r.schedule(s)
			return
		}
		each(jobs, (*job).arrive)
	})
}

// schedule queues the jobs of one side for pages from the allocator of naming engines, once.
func (r *request) schedule(s *side) {
	if !s.scheduled {
		s.scheduled, r.sim.batches = true, append(r.sim.batches, &s.jobs)
		r.sim.after(0, r.sim.schedule)
	}
}

// onOffered sometimes lets decode take a request before the router calls it.
func (sim *simulation) onOffered(number uint64) {
	for _, r := range sim.requests {
		if r.room.Room == number && r.order == prefillFirst && !r.decode.started && sim.chance(2) == 0 {
			sim.covered.add(coverOffered)
			r.offered = true
			r.start(&r.decode)
		}
	}
}

// advance takes the router's next step after a job has made progress.
func (r *request) advance() {
	r.followWatcher()
	if r.sim.plan.naming && every(r.prefill.jobs, func(j *job) bool { return j.granted || j.ended }) {
		r.schedule(&r.prefill)
	}
	switch r.order {
	case prefillFirst:
		r.follow(&r.prefill, &r.decode, func(j *job) bool { return j.computed || j.complete })
	case decodeFirst:
		r.follow(&r.decode, &r.prefill, (*job).hasPages)
	}
	if r.over || !every(r.prefill.jobs, (*job).hasEnded) || !every(r.decode.jobs, (*job).hasEnded) {
		return
	}
	r.over = true
	switch failed := find(r.jobs(), (*job).failed); {
	case failed == nil:
		r.sim.result.Complete++
	case r.mayBeShed && failed.cause.GetKind() == messages.CauseKind_CAUSE_NO_CAPACITY && !strings.Contains(failed.cause.GetText(), "expired"):
		r.sim.covered.add(coverShed)
	case r.sim.usedUpPosts(failed.cause):
	case r.mustComplete:
		r.sim.fail("not-complete", "room %s failed at %s although no fault was injected: %s", r.room, failed.place, failed.cause.GetText())
	case !r.sim.healed:
		r.sim.later(r.sim.between(10*time.Millisecond, 400*time.Millisecond), r.retry)
	}
}

// usedUpPosts reports whether a stuck NIC explains a failure. A ring revokes a grant for each part. Each one
// that stays open costs a fence, and so a post of every write that is under way.
func (sim *simulation) usedUpPosts(cause *messages.Cause) bool {
	limits, _ := sim.plan.limits.Resolve() // the engines have accepted them
	return sim.plan.rings.any() && sim.stuckGrants >= limits.Posts && strings.Contains(cause.GetText(), "times and did not land")
}

// follow calls the second side when the first is ready. If the first side fails before that, it skips the second.
func (r *request) follow(first, second *side, ready func(*job) bool) {
	if !second.started && slices.ContainsFunc(first.jobs, (*job).failed) {
		second.skip()
	} else if every(first.jobs, ready) {
		r.start(second)
	}
}

// skip ends a side that the router never calls.
func (s *side) skip() {
	s.started = true
	for _, j := range s.jobs {
		j.end(false)
	}
}

// retry begins the next attempt, once.
func (r *request) retry() {
	if r.retried || r.id.Attempt >= attemptsMost {
		return
	}
	r.retried = true
	if !r.sim.plan.naming { // the next attempt has the same room number
		r.sim.noteFact(r.room)
	}
	next := &request{sim: r.sim, prompt: r.prompt, order: r.order, limit: r.limit, extra: r.extra, lease: r.lease, connected: r.connected}
	next.prefill.replica, next.decode.replica = r.prefill.replica, r.decode.replica
	next.id.Attempt++
	next.begin()
}
