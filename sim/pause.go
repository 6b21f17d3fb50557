package sim

import (
	"fmt"
	"time"

	"kvferry/cluster"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

// A pause of the network is no fact. It comes when the other faults are over and all engines have met, so every request must complete.

const (
	pausesEvery = 5                // one seed in so many has pauses
	pauseMost   = 10 * time.Second // the longest pause that must fail no request

	requestsPerPause = 3 // at most

	// retransmitMost is how long after a pause TCP may take to send again, and silenceMost when the provider tcp gives up.
	retransmitMost = time.Second
	silenceMost    = 5 * time.Second

	// starvedLease is the shortest lease that vLLM's plug-in gives by default.
	starvedLease = 30 * time.Second
)

// addPauses gives a run the default time limits, since only those must outlast a pause.
func (p *plan) addPauses() {
	timing, _ := cluster.Timing{}.Resolve()
	limits := transfer.Limits{Window: p.limits.Window, WriteBytes: p.limits.WriteBytes, GrantRuns: p.limits.GrantRuns}
	p.limits, _ = limits.Resolve() // they were valid before
	p.peerTimeout = timing.PeerTimeout
	p.pauses = true
}

// pathPause is a pause of one direction between two hosts.
type pathPause struct {
	planes       plane
	since, until time.Duration
	holds        bool // messages arrive after it; otherwise their connection breaks, and they are lost
}

// pauseLeft returns how much longer a plane pauses from one host to another.
func (sim *simulation) pauseLeft(p plane, from, to *host) time.Duration {
	pause := &from.paths[to.index].pause
	if pause.planes&p == 0 {
		return 0
	}
	return max(0, pause.until-sim.now)
}

// paused reports whether a plane pauses between two hosts in either direction.
func (sim *simulation) paused(p plane, a, b *host) bool {
	return sim.pauseLeft(p, a, b)+sim.pauseLeft(p, b, a) > 0
}

// pausedFor returns how long gossip between two hosts has been paused in either direction, or 0.
func (sim *simulation) pausedFor(a, b *host) time.Duration {
	switch {
	case sim.pauseLeft(gossip, a, b) > 0:
		return sim.now - a.paths[b.index].pause.since
	case sim.pauseLeft(gossip, b, a) > 0:
		return sim.now - b.paths[a.index].pause.since
	}
	return 0
}

// retransmitsFor returns how long a pause holds back a piece or its answer. An RDMA card gives up instead, as after a cut.
func (sim *simulation) retransmitsFor(from, to *host) time.Duration {
	left := sim.pauseLeft(data, from, to)
	if left == 0 || sim.plan.nic == remote {
		return 0
	}
	return left + sim.between(0, retransmitMost)
}

// mutesStripe reports whether the network drops a stripe's pieces in silence. It does so for good, and for one stripe of a session.
func (s *session) mutesStripe(l *stripe) bool {
	sim := s.nic.sim
	if sim.mutes == 0 || s.muted {
		return l.mute
	}
	sim.mutes--
	sim.covered.add(coverMuteStripe)
	s.mute(l)
	return true
}

// mute makes the network drop a stripe's pieces. The provider may notice that. Otherwise only the rooms can.
func (s *session) mute(l *stripe) {
	sim := s.nic.sim
	s.muted, l.mute = true, true
	sim.trace(s.nic.p.id.Name, s.peer.Name, "", "session %d loses stripe %d in silence", s.gen.Number, l.number)
	if sim.chance(2) == 0 {
		sim.after(silenceMost, func() { s.disconnect(fmt.Errorf("stripe %d: %w", l.number, rdma.ErrSilent)) })
	}
}

// networkPauses sends requests before, during and just after a pause.
func networkPauses(sim *simulation) {
	sim.loss = 0
	if sim.chance(2) == 0 {
		sim.rest() // the links are idle
	}
	begins := sim.between(0, 200*time.Millisecond)
	lasts := pick(sim.rng, pauseMost, sim.between(0, pauseMost))
	for range 1 + sim.chance(requestsPerPause) {
		at := pick(sim.rng, sim.between(0, begins+1), begins+sim.between(0, lasts+time.Second))
		sim.later(at, sim.pausedRequest(lasts).begin)
	}
	sim.runFor(begins)
	if sim.plan.nic != remote && sim.chance(5) == 0 {
		sim.mutes = 1 + sim.chance(sim.plan.limits.Posts)
	} else {
		sim.pauseNetwork(lasts)
	}
	sim.settle("after the pause")
	sim.mutes = 0
}

// pausedTokens returns the longest request for a pause. If prefill limits the share of stalled requests, all of them together
// stay within it, because beyond it prefill may fail one whose grant is held back.
func (p *plan) pausedTokens(prefill string) uint64 {
	const fitsPools = tokensMost / 4
	if !p.sheds {
		return fitsPools
	}
	pages, pageTokens := p.prefill.pages, prefillPageTokens
	if prefill == backPrefillName {
		pages, pageTokens = p.decode.pages, decodePageTokens
	}
	return uint64(min(fitsPools, stalledMost(pages)/requestsPerPause*pageTokens))
}

// pausedRequest draws a request that is small enough to share the pools with the others. Its halves may come at different times.
func (sim *simulation) pausedRequest(pause time.Duration) *request {
	r := sim.anyRequest()
	r.paused = true
	r.length = min(r.length, sim.plan.pausedTokens(r.prefill.instance))
	r.prefix = min(r.prefix, r.length)
	r.lastChunkDelay = pick(sim.rng, 0, 0, sim.between(0, pause+1))
	if sim.chance(3) == 0 {
		r.delayHalf(pause + 1)
	}
	if sim.plan.expects {
		r.lease = starvedLease
		r.decode.queued = pick(sim.rng, 0, sim.between(0, pause+1))
	}
	r.limit += r.lastChunkDelay + r.prefill.delay + r.decode.delay + r.decode.queued
	return r
}

// pauseNetwork pauses all planes or only the data's: between all hosts, between one and the others, or between two.
func (sim *simulation) pauseNetwork(d time.Duration) {
	pause := pathPause{planes: pick(sim.rng, allPlanes, allPlanes, data), since: sim.now, until: sim.now + d, holds: sim.chance(2) == 0}
	a, b, oneWay := pick(sim.rng, sim.hosts...), pick(sim.rng, sim.hosts...), sim.chance(3) == 0
	pauses := pick(sim.rng,
		func(x, y *host) bool { return x.index < y.index },
		func(x, y *host) bool { return x.index > y.index },
		func(x, _ *host) bool { return x == a },
		func(_, y *host) bool { return y == a },
		func(x, y *host) bool { return x == a && y == b })
	for _, x := range sim.hosts {
		for _, y := range sim.hosts {
			if x != y && (pauses(x, y) || !oneWay && pauses(y, x)) {
				x.paths[y.index].pause = pause
				sim.trace(x.name, y.name, "", "pauses for %v; only data: %v; messages are held: %v", d, pause.planes == data, pause.holds)
			}
		}
	}
	sim.covered.add(coverPause)
	if pause.planes == data {
		sim.covered.add(coverDataPause)
	}
	if oneWay {
		sim.covered.add(coverOneWayPause)
	}
	sim.updateGossip()
	sim.later(d, func() {
		sim.faultAt = sim.now
		sim.updateGossip()
	})
}
