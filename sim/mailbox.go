package sim

import "time"

// lagMost is the longest ordinary delay before an actor takes a message.
const lagMost = 3 * time.Millisecond

// mailbox delivers the messages of one actor in order. While it lags, messages to other actors overtake them.
type mailbox struct {
	p     *process
	until time.Duration // when the last message is delivered
}

// put queues the handler of a message.
func (m *mailbox) put(handle func()) {
	sim := m.p.sim
	if sim.plan.lags && sim.chance(3) == 0 {
		m.stall(sim.between(0, lagMost))
	}
	sim.queue.put(max(m.until, sim.now), task{m.p, handle})
}

// stall holds back new messages for d.
func (m *mailbox) stall(d time.Duration) { m.until = max(m.until, m.p.sim.now+d) }

// alarm is the timer of a state machine.
type alarm struct {
	p     *process
	due   func() time.Time // by the clock of the process; zero means never
	tick  func()
	rings func() // the ring method, allocated once
	at    time.Duration
	armed bool
}

// arm schedules tick for the current deadline.
func (a *alarm) arm() {
	due := a.due()
	if due.IsZero() {
		return
	}
	at := a.p.host.clock.when(a.p.sim.now, due)
	if a.armed && a.at <= at {
		return // a ring is already scheduled by then, and it rearms the alarm
	}
	if a.rings == nil {
		a.rings = a.ring
	}
	a.at, a.armed = at, true
	a.p.sim.queue.put(at, task{a.p, a.rings})
}

// ring calls tick, unless the deadline has moved.
func (a *alarm) ring() {
	if !a.armed || a.at > a.p.sim.now {
		return
	}
	a.armed = false
	if due := a.due(); due.IsZero() || due.After(a.p.time()) {
		a.arm()
		return
	}
	a.tick()
}
