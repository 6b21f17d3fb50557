package sim

import (
	"errors"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transport/rdma"
)

// faultKind is a kind of injected fault.
type faultKind uint8

const (
	// One-time faults.
	cutControl   faultKind = iota // one direction between two hosts
	cutData                       // likewise
	cutGossip                     // likewise
	partition                     // all planes between two groups of hosts
	cutHost                       // control and gossip of one host
	cutLink                       // all planes between two hosts
	nicLoss                       // the port of a NIC goes down
	crash                         // a process dies, and another starts at its address
	otherVersion                  // like crash, and the new process speaks another protocol version
	otherLayout                   // like crash, and the new process has larger pools
	leave                         // a process announces that it leaves, and restarts later
	pause                         // a process stops for a while
	clockJump                     // the clock of a host jumps ahead
	dropSession                   // a session breaks
	strayFence                    // a session is fenced without need
	linkDies                      // the actor of a peer crashes
	detach                        // an engine is detached
	freeze                        // the process of a naming engine stops for a while, and its node runs on
	secondEngine                  // an engine tries to attach to memory that has an owner
	abortRoom                     // a caller gives up
	preempt                       // a request is retried while its last attempt is open

	// Faults that recur until the heal phase.
	lostPieces   // writes have an unknown outcome and never land
	lostAcks     // writes have an unknown outcome and have landed
	latePieces   // writes have an unknown outcome and land later
	slowHost     // one host receives slowly
	holdPages    // callers free their pages late
	oldMessages  // messages arrive again seconds later
	callerErrors // callers pass wrong arguments
	lateCallers  // some ranks are called seconds after the others
	sameNumber   // two requests have the same room number
	roomCrash    // actors of rooms crash
	slowActors   // engines learn late about links and pairings
	roomAtIdle   // a request arrives while a link goes idle
	idlePeerLost // the peer of an idle link restarts or forgets the link, and a request follows at once
	faultKinds
)

func (k faultKind) String() string {
	return [faultKinds]string{
		"cut control", "cut data", "cut gossip", "partition", "cut host", "cut link", "nic loss", "crash", "other version", "other layout",
		"leave", "pause", "clock jump", "drop session", "stray fence", "link dies", "detach", "frozen server", "second engine", "abort", "preempt",
		"lost writes", "lost acks", "late writes", "slow receiver", "full pools", "old messages", "caller errors", "late callers",
		"same room number", "room crash", "slow actors", "room as link idles", "idle peer lost",
	}[k]
}

// disconnects reports whether the fault can keep a participant from learning a room's outcome.
func (k faultKind) disconnects() bool {
	switch k {
	case secondEngine, abortRoom, preempt, slowHost, holdPages, oldMessages, callerErrors, lateCallers, sameNumber, roomAtIdle:
		return false
	}
	return true
}

func (p *plan) has(k faultKind) bool { return slices.Contains(p.kinds, k) }

// strikes reports whether a recurring fault happens this time. The chance is 1 in n if the plan includes
// the fault, and 0 in the heal phase.
func (sim *simulation) strikes(k faultKind, n int) bool {
	return !sim.healed && sim.plan.has(k) && sim.chance(n) == 0
}

// scheduleFaults draws the one-time faults. Half of them closely follow the arrival of a request.
func (sim *simulation) scheduleFaults(arrivals []time.Duration) {
	sim.loss, sim.slowReceiver = sim.plan.loss, pick(sim.rng, sim.hosts...)
	var once []faultKind
	for _, k := range sim.plan.kinds {
		if k < lostPieces {
			once, sim.result.Faults = append(once, k), sim.plan.faults
		} else {
			sim.covered.faults[k] = 1
		}
	}
	for n := range sim.result.Faults {
		at := pick(sim.rng, sim.between(0, sim.plan.healAt-100*time.Millisecond), pick(sim.rng, arrivals...)+sim.between(0, 250*time.Millisecond))
		k, a, b, d := pick(sim.rng, once...), pick(sim.rng, sim.hosts...), pick(sim.rng, sim.hosts...), sim.between(50*time.Millisecond, 4*time.Second)
		if at < sim.plan.healAt && (sim.options.Keep == nil || sim.options.Keep(n)) {
			sim.after(at, func() { sim.inject(n, k, a, b, d) })
		}
	}
}

// inject injects fault number n at host a, or between a and b, for the duration d.
func (sim *simulation) inject(n int, k faultKind, a, b *host, d time.Duration) {
	sim.covered.faults[k] = 1
	sim.trace("", "", "", "fault %d: %s, %s and %s, %v", n, k, a.name, b.name, d)
	sim.note('!', uint64(n), uint64(k))
	switch k {
	case cutControl, cutData, cutGossip:
		sim.cut([]plane{control, data, gossip}[k-cutControl], d, func(x, y *host) bool { return x == a && y == b })
	case partition:
		sim.cut(allPlanes, d, func(x, y *host) bool { return x.index%2 != y.index%2 })
	case cutHost:
		sim.cut(control|gossip, d, func(x, y *host) bool { return x == a || y == a })
	case cutLink:
		sim.cut(allPlanes, d, func(x, y *host) bool { return x == a && y == b || x == b && y == a })
	case nicLoss:
		sim.cut(data, d, func(x, y *host) bool { return x == a || y == a })
	case clockJump:
		a.clock.skip += d
		sim.noteTrouble(lost, a, a)
		sim.later(2*aliveEvery, func() {}) // until their next signs of life, its engines may fall silent
	}
	if a.process != nil {
		a.process.inject(n, k, d)
	}
}

// inject injects the part of a fault that needs a running process.
func (p *process) inject(n int, k faultKind, d time.Duration) {
	sim, h, server, session := p.sim, p.host, &server{}, p.nic.busiest(n)
	if len(p.servers) > 0 {
		server = p.servers[n%len(p.servers)]
	}
	caller := find(server.jobs, func(j *job) bool { return !j.ended })
	switch {
	case k == nicLoss:
		for _, s := range p.nic.sessions {
			s.disconnect(errors.New("the port is down"))
		}
	case k == crash, k == otherVersion, k == otherLayout:
		p.crash()
		h.newer, h.larger = h.newer || k == otherVersion, h.larger || k == otherLayout
		sim.after(d/4, func() {
			if !sim.healed { // see pause
				sim.start(h)
			}
		})
	case k == leave:
		p.leaving = true
		sim.noteTrouble(lost, h, h)
		for _, l := range p.links {
			p.toLink(l.peer, pairing.Leave{Reason: "injected fault"})
		}
		p.after(d, p.restart)
	case k == pause:
		p.stopped = true
		sim.noteTrouble(lost, h, h)
		sim.updateGossip()
		sim.after(d, func() {
			if !sim.healed { // in the heal phase, this timer must not resume a process that a scenario has stopped
				p.resume()
			}
		})
	case k == dropSession && session != nil && session.up:
		session.disconnect(errors.New("injected fault"))
	case k == strayFence && session != nil:
		p.fenceLink(session.peer, rdma.Generation{}, "injected fault")
	case k == linkDies && session != nil && !p.stopped && p.link(session.peer) != nil:
		p.link(session.peer).crash()
	case k == linkDies && !p.stopped && len(p.links) > 0:
		p.links[n%len(p.links)].crash()
	case k == detach:
		p.do(func() { p.detach(server, d/8) })
	case k == freeze && server.engine != nil:
		server.freeze(d)
	case k == secondEngine && server.engine != nil:
		p.claim(messages.Engine{Instance: "intruder", Rank: server.rank}, server, uint64(n))
	case k == abortRoom && caller != nil:
		caller.abort()
	case k == preempt && caller != nil:
		caller.request.retry()
	}
}

func (p *process) restart() {
	p.crash()
	p.sim.start(p.host)
}

// heal ends all faults. The network is reliable again, and every host runs.
func (sim *simulation) heal() {
	sim.healed, sim.faultAt, sim.loss = true, sim.now, 0
	sim.trace("", "", "", "the faults are over")
	for _, h := range sim.hosts {
		if h.process != nil && (h.newer || h.process.leaving) {
			h.process.crash()
		}
		h.newer = false
		sim.start(h)
		h.process.resume()
	}
	sim.updateGossip()
}
