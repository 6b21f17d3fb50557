package sim

import (
	"time"

	"kvferry/engine"
)

// A link that is slow, but moves, is no fact. Its requests have the limits that the plug-ins pass, and all must complete.

const (
	slowEvery = 10 * pausesEvery // one seed in so many has slow links instead of pauses

	// slowMost is how long the links stay slow. For pooled engines it is pooledSlowMost, which is within their total writing time.
	slowMost       = 4 * time.Minute
	pooledSlowMost = 50 * time.Second

	// pieceTakesMost keeps the time between two pieces of a session below Limits.Progress.
	pieceTakesMost = 4 * time.Second

	// vLLM's limits for a prompt that prefill has computed: for silence, and for all the writing.
	silentLimit  = 30 * time.Second
	writingLimit = 480 * time.Second
)

// linksSlowDown sends requests while each session carries only one piece in some seconds.
func linksSlowDown(sim *simulation) {
	sim.loss = 0
	lasts := pooledSlowMost
	if sim.plan.naming {
		lasts = slowMost
	}
	sim.slowUntil = sim.now + lasts
	for range requestsPerPause {
		r := sim.pausedRequest(0)
		r.limit = sickLimit
		r.slow = true
		sim.later(sim.between(0, pieceTakesMost), r.begin)
	}
	sim.await(lasts, func() bool { return sim.pending == 0 && sim.busy() == "" })
}

func (sim *simulation) linksAreSlow() bool { return sim.now < sim.slowUntil }

// takeTurn returns how long a slow link needs for a piece, and for those before it.
func (s *session) takeTurn() time.Duration {
	sim := s.nic.sim
	if !sim.linksAreSlow() {
		return 0
	}
	sim.covered.add(coverSlowPiece)
	s.busyUntil = min(max(s.busyUntil, sim.now)+sim.between(pieceTakesMost/2, pieceTakesMost), sim.slowUntil)
	return s.busyUntil - sim.now
}

// showLanding tells a node's engines that bytes reach a peer, as its peer actor does.
func (s *session) showLanding() {
	for _, server := range s.nic.p.servers {
		if server.engine != nil {
			server.engine.send(&engine.WritesLand{Node: s.peer})
		}
	}
}
