package sim

import (
	"slices"
	"time"

	"kvferry/engine"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// This file checks the rule no-fact. It knows the facts from what the simulator has done, and never from the cause that a node gives.

// noteFact notes a fact about one room: an abort or a retry, a wrong prefill, a caller's mistake,
// a failed write or order, a flipped bit, or a crash of its actor.
func (sim *simulation) noteFact(id messages.RoomID) { sim.outcomesOf(id).fact = true }

// noteWritten notes the generation of a write that its sender sees land.
func (sim *simulation) noteWritten(ev engine.Event) {
	done, ok := ev.(*engine.WriteDone)
	if !ok || done.Outcome != rdma.Landed {
		return
	}
	if v := sim.outcomesOf(done.Room); !slices.Contains(v.writtenOn, done.Generation) {
		v.writtenOn = append(v.writtenOn, done.Generation)
	}
}

// noteBroken notes that a session between two nodes has broken, other than by silence.
func (sim *simulation) noteBroken(g rdma.Generation, a, b string) {
	sim.broken[g] = [2]string{min(a, b), max(a, b)}
}

// mayLackRepeats reports whether broken sessions can have used up a write's repeats, although it has landed each time.
// A session takes with it the arrivals that are not yet reported, and the parts that are not yet scattered.
func (r *request) mayLackRepeats() bool {
	limits, _ := r.sim.plan.limits.Resolve() // the engines have accepted them
	breaks := map[[2]string]int{}
	most := 0
	for _, g := range r.sim.outcomesOf(r.room).writtenOn {
		if link, broken := r.sim.broken[g]; broken {
			breaks[link]++
			most = max(most, breaks[link])
		}
	}
	return most > max(limits.Posts, int(limits.Standstill/limits.Progress))
}

// trouble is a set of faults that affect all requests between two instances.
type trouble uint8

const (
	lost    trouble = 1 << iota // a node, an engine or a link has ended or is frozen, or gossip has declared a live node dead
	delayed                     // a message is lost, a session breaks, or an actor or a GPU stalls
	unmet                       // a contact has failed
)

// noteTrouble notes a fault between two hosts, or at one if they are the same. It counts until the cluster has settled.
func (sim *simulation) noteTrouble(t trouble, a, b *host) {
	for _, x := range a.places {
		for _, y := range b.places {
			sim.troubles[[2]string{min(x.instance, y.instance), max(x.instance, y.instance)}] |= t
		}
	}
}

// troubles returns the faults in and between the two instances of a request. Those of other instances do not count.
func (r *request) troubles() trouble {
	p, d, all := r.prefill.instance, r.decode.instance, r.sim.troubles
	return all[[2]string{p, p}] | all[[2]string{d, d}] | all[[2]string{min(p, d), max(p, d)}]
}

// stalledMost returns how much of a pool stalled requests may hold, if prefill limits their share.
func stalledMost(size int) int { return 3 * size / 4 }

// noteFull marks the requests of a prefill server if together they need more than the share of stalled requests.
func (s *server) noteFull() {
	if !s.prefill() {
		return
	}
	pools := s.sim.plan.layout(s.instance, false).Pools(s.rank)
	needed, full := make([]int, len(pools)), len(s.jobs) > stalledMost(slots)
	for i, space := range s.sim.plan.groups(s.instance).spaces(pools) {
		for _, j := range s.jobs {
			_, n := j.need(&pools[i])
			needed[space] += n
		}
		full = full || needed[space] > stalledMost(int(pools[i].Pages))
	}
	for _, j := range s.jobs {
		j.request.full = j.request.full || full && len(s.jobs) > 1
	}
}

// checkFact checks that a fact explains the first failure of a request. The other ranks then fail because of that one.
func (j *job) checkFact(cause *messages.Cause) {
	r := j.request
	r.excused = r.excused || r.hasFact(cause)
	if !r.excused {
		j.sim.fail("no-fact", "room %s fails at %s after %v of its limit of %v, and no fact explains that: %s",
			r.room, j.place, j.sim.now-j.calledAt, r.limit, cause.GetText())
	}
}

// hasFact reports whether a request may fail now. A fact that is common explains only the kind of cause that belongs to it.
func (r *request) hasFact(cause *messages.Cause) bool {
	sim, troubles, v := r.sim, r.troubles(), r.sim.outcomesOf(r.room)
	passed := func(since, d time.Duration) bool { return since > 0 && sim.now-since >= d*95/100 } // clocks drift
	some := slices.ContainsFunc[[]*job]
	// A ring is shared with the requests of other instances. The pause between two chunks of a pooled engine counts as a stall.
	mayStall := v.grantedAt > 0 && r.chunkAt > 0 &&
		(troubles&delayed != 0 || sim.plan.rings.any() && len(sim.troubles) > 0 || !sim.plan.naming && r.lastChunkDelay > 0)
	switch limits := &sim.plan.limits; {
	case r.paused: // what follows from a pause is no fact either
		return false
	case v.fact, troubles&lost != 0, r.decode.instance == unfitName, r.sharesPages():
		return true
	case some(r.jobs(), func(j *job) bool { return passed(j.calledAt, r.limit) }):
		return true
	case mayStall && !sim.plan.naming && passed(v.grantedAt, limits.Stall): // these rooms have limits for writing beside their own
		return true
	}
	switch cause.GetKind() {
	case messages.CauseKind_CAUSE_NO_PROGRESS: // a ring may have stood still for other rooms before this one came
		return mayStall || r.mayLackRepeats() || r.mayBlameOtherPrefill()
	case messages.CauseKind_CAUSE_TRANSPORT: // without the ring, another room's failed probe leaves no path
		return mayStall && sim.plan.rings.outbox.barred
	case messages.CauseKind_CAUSE_ABORTED: // a receiver says so if the decider's message with the real cause is lost
		return v.grantedAt > 0 && troubles&delayed != 0
	case messages.CauseKind_CAUSE_NO_CAPACITY:
		return r.full && sim.plan.sheds
	case messages.CauseKind_CAUSE_EXPIRED:
		return r.lease > 0 && some(r.prefill.jobs, func(j *job) bool { return !j.granted && passed(j.computedAt, r.lease) })
	case messages.CauseKind_CAUSE_NOT_PAIRED:
		return some(r.decode.jobs, func(j *job) bool {
			return j.from.Contact != "" && (troubles&unmet != 0 || passed(j.calledAt, meetWait))
		})
	}
	return false
}

// mayBlameOtherPrefill reports whether the request names no instance, and decode knows only another one, which is lost or frozen.
func (r *request) mayBlameOtherPrefill() bool {
	other := r.otherPrefill()
	return r.sim.troubles[[2]string{other, other}]&lost != 0 && slices.ContainsFunc(r.decode.jobs, func(j *job) bool {
		return j.from.Instance == "" && j.engine != nil && j.engine.machine.Pairs[r.prefill.instance] == nil
	})
}

// sharesPages reports whether a caller at one of the request's hosts has named another request's page during its time.
func (r *request) sharesPages() bool {
	for _, other := range r.sim.requests {
		for _, o := range other.decode.jobs {
			if o.namesAnothersPages && (!o.freed || o.freedAt >= r.beganAt) && slices.ContainsFunc(r.jobs(), func(j *job) bool { return j.host == o.host }) {
				return true
			}
		}
	}
	return false
}
