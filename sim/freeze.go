package sim

import (
	"time"

	"kvferry/engine"
	"kvferry/pairing"
)

// The process of a naming engine gives signs of life. It may freeze while its node runs on.

const (
	silenceTimeout = 2 * time.Second // see engine.Limits
	aliveEvery     = silenceTimeout / 4
)

// beat sends Alive until the engine is detached.
func (e *attachment) beat() {
	if e.detached {
		return
	}
	e.sim.overSocket(&e.calls, func() {
		e.inbox.put(func() {
			e.aliveAt = e.p.time()
			e.step(engine.Alive{})
		})
	})
	e.p.after(aliveEvery, e.beat)
}

// freeze stops the process of a server, in both of its roles.
func (s *server) freeze(d time.Duration) {
	s.sim.trace(s.name, "", "", "freezes for %v", d)
	s.sim.later(d, func() {})
	for _, role := range []*server{s, s.twin} {
		if role == nil || role.engine == nil {
			continue
		}
		e := role.engine
		if e.ring != nil { // its copies stand still
			s.sim.noteTrouble(delayed, e.p.host, e.p.host)
		}
		e.thawAt = max(e.thawAt, s.sim.now+d)
		for _, m := range []*mailbox{&e.calls, &e.notices, &e.copier.queue, &e.mapper.queue} {
			m.until = max(m.until, e.thawAt)
		}
	}
}

// whenThawed runs a step of the job once its server is not frozen.
func (j *job) whenThawed(step func()) {
	if j.ended || j.engine.thawAt <= j.sim.now {
		step()
		return
	}
	j.sim.after(j.engine.thawAt-j.sim.now, func() { j.whenThawed(step) })
}

// checkSilent checks that an engine is silent only if its signs of life have stopped for the limit. Only then is that a fact.
func (e *attachment) checkSilent(ev *pairing.EngineSilent) {
	e.sim.trace(e.server.name, "", "", "silent: %v", ev.Silent)
	e.sim.later(time.Second, func() {}) // the other nodes have yet to hear of it
	if !ev.Silent {
		return
	}
	e.sim.covered.add(coverSilent)
	e.sim.noteTrouble(lost, e.p.host, e.p.host)
	if e.aliveAt.IsZero() || e.p.time().Sub(e.aliveAt) < silenceTimeout {
		e.sim.fail("false-alarm", "%s counts as silent, although it gives signs of life or has never given one", e.server.name)
	}
}
