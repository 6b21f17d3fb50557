package sim

import (
	"fmt"
	"slices"
	"time"

	"kvferry/messages"
)

// This file checks when links exist, and when they are idle. The package comment lists the rules.

// linkPolicy says when a node keeps its links up.
type linkPolicy uint8

const (
	onDemand linkPolicy = iota
	keepOpen            // pairing.Limits.KeepOpen
	alwaysOn            // a node.Tree without OnDemand, which announces nothing and connects to every member
)

func (k linkPolicy) String() string { return [...]string{"on demand", "kept open", "always on"}[k] }

// wanted reports whether the two nodes have a reason to connect.
func (l *link) wanted() bool {
	a, b := l.p.host, l.host
	if a.policy == alwaysOn || b.policy == alwaysOn {
		return true
	}
	return len(a.places) > 0 && len(b.places) > 0 && (a.places[0].prefill() != b.places[0].prefill() || a.places[0].instance == b.places[0].instance)
}

// pinned reports whether the link must stay up without rooms.
func (l *link) pinned() bool {
	return l.wanted() && (l.p.host.policy != onDemand || l.host.policy != onDemand)
}

func (l *link) idle() bool { return l.machine.State() == "idle" }

// checkTransmit checks that the link has a reason to send.
func (l *link) checkTransmit(e *messages.Envelope) {
	switch sim := l.p.sim; {
	case !l.wanted():
		sim.fail("needless-link", "%s sends %T to %s, although their engines are unrelated", l.p.id, e.GetBody(), l.peer)
	case sim.resting && !l.pinned():
		sim.fail("restless", "%s sends %T to %s while the cluster is at rest", l.p.id, e.GetBody(), l.peer)
	}
}

// checkOutage checks that a fault can explain the loss of a link or a pairing.
func (p *process) checkOutage(event any) {
	if p.sim.now <= p.sim.faultAt+2*p.sim.plan.links.PingEvery {
		// A pinned link may have lost a ping or its answer a moment ago, and notice the loss only now.
		// That explains this outage, so make sim.rest start over.
		p.sim.resting = false
	}
	if p.sim.faultless {
		p.sim.fail("false-outage", "%s reports %T without a fault: %+v", p.id, event, event)
	}
}

// rest waits until the pinned links are up and all other links are idle. It then checks that the idle links
// stay silent, and that the directories are current.
func (sim *simulation) rest() {
	limit := sim.plan.links.IdleAfter + sim.settleLimit()
	if !sim.await(limit, func() bool { return sim.now > sim.lastOld && sim.active() == "" }) {
		sim.fail("restless", "%v after the last room: %s", limit, sim.active())
	}
	sim.resting = true
	sim.runFor(2 * sim.plan.links.PingEvery)
	if !sim.resting { // see checkOutage
		sim.rest()
	}
	sim.resting = false
	if why := sim.staleEngine(); why != "" {
		sim.fail("stale-engine", "at rest, %s", why)
	}
	if why := sim.staleOutbox(); why != "" {
		sim.fail("stale-outbox", "at rest, %s", why)
	}
}

// active describes a link or a directory that is not at rest, or returns "".
func (sim *simulation) active() string {
	for _, h := range sim.hosts {
		for _, l := range h.process.links {
			if state := l.machine.State(); l.pinned() && state != "up" || !l.pinned() && (state != "idle" || !l.machine.Deadline().IsZero()) {
				return "the link from " + h.name + " to " + l.host.name + " is " + state
			}
			if !l.pinned() && (h.process.nic.session(l.peer) != nil || h.paths[l.host.index].latest+2*lagMost >= sim.now) {
				return "the link from " + h.name + " to " + l.host.name + " has a session or a message"
			}
		}
		if !h.process.directory.Deadline().IsZero() {
			return "the directory of " + h.name + " has a deadline"
		}
	}
	return ""
}

// staleEngine describes an engine that a directory lists although it is not attached, or returns "".
func (sim *simulation) staleEngine() string {
	for _, h := range sim.hosts {
		for _, e := range h.process.directory.Engines() {
			if a := sim.processOf(e.Node).engineAt(placeOf(e.Engine)); a == nil || a.id != e.Engine {
				return fmt.Sprintf("%s lists engine %s, which is gone", h.name, e.Engine)
			}
		}
	}
	return ""
}

// watchEvery is the interval of checkWatched. It is far above the time in which a room wakes a link.
const watchEvery = 400 * time.Millisecond

// checkWatched checks, until the room ends, that no link on which it depends stays idle. previous holds the
// links that were idle at the last check.
func (r *room) checkWatched(previous []*link) {
	e, p, sim := r.engine, r.engine.p, r.engine.sim
	if !r.running() || e.ended[r.id] || p.leaving || sim.muted != nil {
		return
	}
	idle := filter(p.links, func(l *link) bool { return l.idle() && r.dependsOn(l) })
	for _, l := range idle {
		if slices.Contains(previous, l) && sim.now-max(l.idleAt, p.supervisor.until, p.resumedAt) >= watchEvery {
			sim.fail("unwatched", "room %s at %s depends on %s, and their link stays idle", r.id, e.server.name, l.peer)
		}
	}
	p.after(watchEvery, func() { r.checkWatched(idle) })
}

// dependsOn reports whether the peer has one of the room's receivers, or a writer with a grant of the room.
func (r *room) dependsOn(l *link) bool {
	pairing := r.machine.Pairing()
	if pairing == nil || r.startedAt <= l.p.lostAt[l.peer] { // the room counts a lost peer as gone for good
		return false
	}
	return slices.ContainsFunc(pairing.DecodeEngine, func(m messages.Member) bool { return m.Node == l.peer && placeOf(m.Engine).replica() == r.receivers }) ||
		slices.ContainsFunc(l.p.nic.grants, func(g *grant) bool { return g.room == r && g.writer == l.peer && !g.revoked })
}
