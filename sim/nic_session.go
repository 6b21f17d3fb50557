package sim

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/engine/ring"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// session is this node's end of one generation with a peer.
type session struct {
	nic         *nic
	peer        messages.Node
	gen         rdma.Generation
	provider    string
	up          bool
	announced   map[rdma.GrantID]bool // this node's grants that the peer's NIC knows
	broken      bool                  // disconnected
	why         error                 // it is broken
	fencing     bool
	busyUntil   time.Duration // see takeTurn
	muted       bool          // one of its stripes is mute
	over        bool          // fenced, or the process is dead
	writes      []*write      // in flight, oldest first
	queue       []*write      // waiting for the window
	unreported  []*unreported
	stripes     [nicStripes]*stripe
	stripeCount uint32                // stripes created so far
	unsure      map[rdma.GrantID]bool // the peer's grants under which a write had an unknown outcome
}

func (c *nic) session(peer messages.Node) *session {
	return find(c.sessions, func(s *session) bool { return s.peer == peer })
}

// busiest returns a session with traffic if there is one, or else any session or nil. n varies the
// choice.
func (c *nic) busiest(n int) *session {
	for i := range c.sessions {
		if s := c.sessions[(n+i)%len(c.sessions)]; len(s.writes)+len(s.unreported) > 0 {
			return s
		}
	}
	if len(c.sessions) == 0 {
		return nil
	}
	return c.sessions[n%len(c.sessions)]
}

// connect creates a session. It comes up once the peer has created the same generation.
func (c *nic) connect(peer messages.Node, e pairing.Connect) {
	if old := c.session(peer); old != nil {
		c.sim.fail("connect-before-fence", "%s connects generation %d with %s, and %d is not fenced", c.p.id, e.Generation.Number, peer, old.gen.Number)
		return
	}
	s := &session{nic: c, peer: peer, gen: e.Generation, provider: e.Provider, unsure: map[rdma.GrantID]bool{}}
	c.sessions = append(c.sessions, s)
	provider := c.sim.plan.rings.outbox.providerOf(s.gen)
	c.rings.sharesHost = c.rings.sharesHost || provider == paths.SameHost
	c.stepRings(ring.Connect{Node: peer, Generation: s.gen, Provider: provider})
	until := c.sim.now + nicDial
	if e.Dial {
		c.sim.after(c.sim.latency(), func() { s.dial(until) })
		return
	}
	c.sim.after(nicDial, func() {
		if !s.up && !s.over && !s.broken {
			s.disconnect(errDown)
		}
	})
}

func (s *session) dial(until time.Duration) {
	sim := s.nic.sim
	if s.over || s.fencing || s.nic.p.dead {
		return
	}
	other := sim.processOf(s.peer)
	if !other.dead && !other.stopped && sim.connects(data, s.nic.p.host, other.host) {
		if t := other.nic.session(s.nic.p.id); t != nil && t.gen == s.gen && !t.fencing && !t.broken && !t.over {
			for _, x := range []*session{s, t} {
				x.up, x.announced = true, map[rdma.GrantID]bool{}
				for _, g := range x.nic.grants {
					if g.writer == x.peer && !g.revoked {
						x.announced[g.id] = true
					}
				}
				x.nic.p.after(sim.latency(), func() { x.nic.p.toLink(x.peer, pairing.Connected{Generation: x.gen}) })
			}
			return
		}
	}
	if sim.now >= until {
		s.disconnect(errDown)
		return
	}
	sim.after(50*time.Millisecond, func() { s.dial(until) })
}

// disconnect breaks a session.
func (s *session) disconnect(why error) {
	if s.broken || s.over {
		return
	}
	sim := s.nic.sim
	if s.up && sim.plan.nic == remote && sim.paused(data, s.nic.p.host, sim.processOf(s.peer).host) { // no stripe gets an answer
		why = fmt.Errorf("%w: %w", why, rdma.ErrSilent)
	}
	s.broken, s.why = true, why
	if !errors.Is(why, rdma.ErrSilent) {
		sim.noteBroken(s.gen, s.nic.p.id.Name, s.peer.Name)
	}
	sim.covered.add(coverDisconnect)
	sim.noteTrouble(delayed, s.nic.p.host, sim.processOf(s.peer).host)
	sim.trace(s.nic.p.id.Name, s.peer.Name, "", "session %d breaks: %v", s.gen.Number, why)
	s.finish()
	s.nic.stepRings(ring.Down{Node: s.peer, Interrupted: errors.Is(why, rdma.ErrSilent)})
	s.nic.p.toLink(s.peer, pairing.Disconnected{Generation: s.gen, Err: why})
	s.breakPeer()
}

// breakPeer makes the other end of the session break, after a reset packet or a timeout.
func (s *session) breakPeer() {
	sim := s.nic.sim
	other := sim.processOf(s.peer)
	d := sim.latency()
	if sim.isCut(data, s.nic.p.host, other.host) || sim.chance(4) == 0 {
		d = sim.between(nicRetry, 4*nicRetry)
	}
	sim.after(d, func() {
		if t := other.nic.session(s.nic.p.id); !other.dead && t != nil && t.gen == s.gen && t.up {
			t.disconnect(errDown)
		}
	})
}

// finish completes all writes of the session. Those that have begun get an unknown outcome.
func (s *session) finish() {
	for _, x := range slices.Clone(s.writes) {
		if x.began {
			s.complete(x, rdma.Unknown)
		} else {
			s.complete(x, rdma.NotPosted)
		}
	}
	for _, x := range s.queue {
		x.notTaken()
	}
	s.queue = nil
}

// fence ends a generation at this node. It does not need the peer.
func (c *nic) fence(peer messages.Node, g rdma.Generation) {
	s := c.session(peer)
	if s == nil || s.gen != g { // never connected, or already fenced
		c.answerFence(peer, g)
		return
	}
	l := c.p.link(peer)
	if c.sim.bug("gossip-is-fence") && l != nil && l.gone || c.sim.bug("fence-does-nothing") { // writes in flight still land
		remove(&c.sessions, s)
		c.leaked = append(c.leaked, s)
		c.fenced(peer, g)
		return
	}
	s.fencing = true
	c.stepRings(ring.Down{Node: peer, Interrupted: true})
	early := c.sim.bug("fence-early")
	d := c.sim.between(100*time.Microsecond, 5*time.Millisecond)
	if early {
		c.fenced(peer, g)
		d = c.sim.between(time.Millisecond, 500*time.Millisecond)
	}
	if !c.sim.healed && c.sim.chance(20) == 0 {
		c.sim.covered.add(coverSlowFence)
		c.sim.noteTrouble(delayed, c.p.host, c.sim.processOf(peer).host)
		d = c.sim.between(100*time.Millisecond, 1500*time.Millisecond)
		c.sim.later(d, func() {}) // makes sim.settle wait for this fence, even if the link is idle
	}
	c.sim.after(d, func() {
		if c.p.dead || s.over {
			return
		}
		s.finish()
		s.settle()
		s.over = true
		remove(&c.sessions, s)
		for _, t := range c.tags {
			remove(&t.unknown, g)
		}
		s.breakPeer()
		if !early {
			c.fenced(peer, g)
		}
	})
}

// fenced closes the revoked grants of a peer and reports the fence. Grants that a stopped sender holds stay open.
func (c *nic) fenced(peer messages.Node, gen rdma.Generation) {
	c.stepRings(ring.Fenced{Node: peer})
	for _, g := range filter(c.grants, func(g *grant) bool { return g.writer == peer && g.revoked && c.sim.now >= g.frozen }) {
		g.closed = c.sim.bug("fence-closes-silently")
		c.close(g)
	}
	c.answerFence(peer, gen)
}

// answerFence reports a finished fence, with the revoked grants that are still open.
func (c *nic) answerFence(peer messages.Node, gen rdma.Generation) {
	var open []rdma.OpenGrant
	for _, g := range c.grants {
		if g.writer == peer && g.revoked {
			open = append(open, rdma.OpenGrant{Grant: g.id, Reason: "the revoke left it open"})
		}
	}
	if !c.p.toLink(peer, pairing.Fenced{Generation: gen, Open: open}) {
		c.p.onFenced(peer, pairing.FencedHere{Generation: gen, Open: open})
	}
}
