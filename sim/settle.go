package sim

import (
	"cmp"
	"fmt"
	"time"
)

// finish runs the heal phase. When everything has ended, it runs a scenario or one more request.
func (sim *simulation) finish() {
	sim.settle("after the faults")
	sim.loss = pick(sim.rng, 0, 0, 50)
	switch s := sim.drawScenario(); {
	case sim.plan.spare:
		sim.runScenario(scenario{"a provider sickens", providerSickens})
	case sim.plan.sickens:
		sim.runScenario(scenario{"the network sickens", networkSickens})
	case sim.plan.slows:
		sim.runScenario(scenario{"the links slow down", linksSlowDown})
	case sim.plan.pauses:
		sim.runScenario(scenario{"the network pauses", networkPauses})
	case sim.plan.beats && sim.chance(3) == 0:
		sim.runScenario(pick(sim.rng, freezeScenarios...))
	case sim.chance(3) == 0 || sim.plan.naming && sim.chance(2) == 0:
		sim.runScenario(s)
	case sim.chance(25) == 0:
		sim.runScenario(pick(sim.rng, muteScenarios...))
	case sim.chance(5) == 0:
		sim.runScenario(pick(sim.rng, idleScenarios...))
	default:
		sim.anyRequest().begin()
	}
	sim.settle("after the last request")
	sim.rest()
}

// await runs until done returns true, and reports whether that happened within the limit.
func (sim *simulation) await(limit time.Duration, done func() bool) bool {
	for until := sim.now + limit; sim.now < until; {
		sim.runFor(100 * time.Millisecond)
		if done() {
			return true
		}
	}
	return false
}

// settleLimit returns the longest chain of deadlines: a link is redialed after its longest pause,
// and then two attempts each wait, write, vote, drain and linger.
func (sim *simulation) settleLimit() time.Duration {
	l := &sim.plan.limits
	return 30*time.Second + 2*(max(3*longLimit, longLimit+l.Grace+l.Stall)+l.Vote+l.Drain+l.Refence+l.Linger)
}

// settle waits until the cluster is idle.
func (sim *simulation) settle(when string) {
	limit := sim.settleLimit()
	over := func(r *request) bool { return r.over }
	if !sim.await(limit, func() bool { return sim.pending == 0 && every(sim.requests, over) && sim.busy() == "" }) {
		sim.fail("stuck", "%v %s: %s", limit, when, cmp.Or(sim.busy(), "a request has not ended"))
	}
	clear(sim.troubles)
}

// busy describes something that is still open, or returns "" if all nodes are idle and paired.
func (sim *simulation) busy() string {
	for _, h := range sim.hosts {
		if why := h.process.busy(); why != "" {
			return h.name + ": " + why
		}
	}
	return ""
}

func (p *process) busy() string {
	switch {
	case len(p.links) != len(p.sim.hosts)-1 || !every(p.links, (*link).settled):
		return "a link is missing, down or left over"
	case len(p.nic.grants) > 0:
		return "a grant is open for room " + p.nic.grants[0].room.id.String()
	case len(p.nic.tags) > 0:
		return "writes are not quiesced for room " + p.nic.tags[0].room.id.String()
	case p.nic.rings.machine.Open() > 0:
		return "a ring has a part, an order or a grant"
	case !p.drops.Deadline().IsZero():
		return "a drop is not acknowledged"
	case p.anySilent:
		return "an engine is silent"
	case p.supervisor.until > p.sim.now:
		return "the supervisor has messages"
	}
	for _, s := range p.servers {
		if why := s.busy(); why != "" {
			return s.name + " " + why
		}
	}
	return ""
}

// settled reports whether the link is up or idle, and its peer is alive. A wanted link must also have
// connected. Any other link must be unconnected.
func (l *link) settled() bool {
	return l.up == l.wanted() && (l.idle() || l.machine.State() == "up") && !l.p.sim.processOf(l.peer).dead
}

func (s *server) busy() string {
	e := s.engine
	switch {
	case e == nil || len(s.earlier) > 0:
		return "is not attached, or an earlier attachment is not quiet"
	case len(s.jobs) > 0:
		return "has a caller for room " + s.jobs[0].request.room.String()
	case !e.machine.Idle():
		return "has a room or a queued request"
	case e.mapper.queue.until > s.sim.now:
		return "waits for its driver"
	case !s.paired():
		return "is not paired"
	}
	if h := e.machine.Holding(); h.PagesFree != h.PagesTotal || h.SlotsFree != h.SlotsTotal || h.RowsFree != h.RowsTotal || h.Waiting+h.Unannounced > 0 {
		return fmt.Sprintf("holds %+v", h)
	}
	return ""
}

// paired reports whether the server's instance is ready to work with all that it exchanges requests with.
func (s *server) paired() bool {
	ready := s.engine.p.paired
	if s.instance == backPrefillName || s.instance == backDecodeName {
		return ready[instancePair{backPrefillName, backDecodeName}]
	}
	return every(s.sim.plan.replicas, func(r replica) bool {
		return every(s.sim.plan.prefills, func(name string) bool {
			return ready[instancePair{name, r.instance}] || s.instance != name && s.instance != r.instance
		})
	})
}
