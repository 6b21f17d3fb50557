package engine

import (
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/transfer"
)

// A request may wait in a naming decode engine's own queue for minutes, without pages and so without a room.
// Prefill cannot tell it from a request that its router has forgotten. So decode says that it expects the
// room, in a repeated inquiry. That renews the lease of prefill's pages, but never the room's time limit.
//
// The node repeats the inquiry by itself, also for an engine that hangs. So the inquiry says when the engine last made a
// step, and while prefill lacks pages, the lease runs from that step. At other times a pause of decode costs nothing.

// expectations holds the requests in the queue of a naming decode engine.
type expectations struct {
	byRoom  map[messages.RoomID]*request
	moved   time.Time // when a request last left the queue, or entered an empty one
	stepped time.Time // the engine's last step; zero if it does not report steps
}

func (m *Machine) onExpect(c Expect) {
	x, id := &m.expected, messages.RoomID{Room: c.Room}
	if m.prefill || m.draining || x.byRoom[id] != nil || len(x.byRoom) >= RoomsMost || m.used(c.Room, 0) {
		return
	}
	if len(x.byRoom) == 0 {
		x.byRoom, x.moved = map[messages.RoomID]*request{}, m.now
	}
	q := &request{id: id, from: c.Prefill, since: m.now, prompt: transfer.Prompt{Limit: c.Limit}, waits: waits{expected: true}}
	x.byRoom[id] = q
	_ = m.contact(c.Prefill) // a failure is reported when the request asks for its cache
	m.review(q, messages.Inquire_MOVING, true)
}

// endExpectation forgets the expectation of a room, because its request has left the engine's queue.
func (m *Machine) endExpectation(id messages.RoomID) {
	if q := m.expected.byRoom[id]; q != nil {
		m.forget(q)
		m.expected.moved = m.now
	}
}

// forget ends an expectation.
func (m *Machine) forget(q *request) {
	q.ended = true
	m.agenda.set(q, time.Time{})
	delete(m.expected.byRoom, q.id)
}

// expectation returns the state of the engine's own queue.
func (m *Machine) expectation() messages.Inquire_Expectation {
	if m.now.Sub(m.expected.moved) >= m.config.Limits.StallAfter {
		return messages.Inquire_STANDING
	}
	return messages.Inquire_QUEUED
}

// stepAge returns the time since the engine's last step, or 0 if it does not report steps.
func (m *Machine) stepAge() time.Duration {
	if m.expected.stepped.IsZero() {
		return 0
	}
	return m.now.Sub(m.expected.stepped)
}

// onExpectedAnswer narrows an expectation to the prefill ranks that have its request.
func (m *Machine) onExpectedAnswer(q *request, a Arrival, answer *messages.Inquired) {
	switch found := (Prefill{Instance: a.From.Instance, DP: a.From.Rank.DP}); {
	case answer.GetFailed() != nil:
		m.forget(q) // the engine learns the cause when it asks for the cache
	case answer.GetKnown() && q.from != found:
		told := m.prefills.named(q.from) != ""
		q.from = found
		if !told {
			m.inquire(q, askPrefill, messages.Inquire_MOVING)
		}
	}
}

// lacksPages reports whether a request waits in the engine's own queue because others keep their pages.
func (m *Machine) lacksPages() bool { return m.starved.Full || m.starved.Rationed }

// lease returns the lease that applies to a request now, or 0.
func (m *Machine) lease(q *request) time.Duration {
	if m.lacksPages() && q.starvedLease > 0 {
		return q.starvedLease
	}
	return q.lease
}

// leaseEnd returns when prefill gives up a computed request for which no decode engine has pages, or the
// zero time.
func (m *Machine) leaseEnd(q *request) time.Time {
	if m.lease(q) == 0 || q.ended || q.computed.IsZero() || q.room.Peer != "" {
		return time.Time{}
	}
	renewed := q.computed
	for _, i := range m.asked[q.id] {
		at := i.at
		if m.lacksPages() {
			at = at.Add(-i.stepAge)
		}
		if at.After(renewed) {
			renewed = at
		}
	}
	return renewed.Add(m.lease(q))
}

// leaseCause returns why the lease of a request has ended.
func (m *Machine) leaseCause(q *request) *messages.Cause {
	const expired = messages.CauseKind_CAUSE_EXPIRED
	for _, i := range m.asked[q.id] {
		if m.now.Sub(i.at) < m.lease(q) {
			return m.cause(expired, "decode engine %s has the request in its queue, but has made no step for %v, its lease while prefill lacks pages",
				i.from, m.lease(q))
		}
	}
	return m.cause(expired, "no decode engine has expected or asked for the request for %v, its lease", m.lease(q))
}

// endLeases fails the requests whose lease has ended.
func (m *Machine) endLeases() {
	var ended []*request
	for _, q := range m.requests {
		switch end := m.leaseEnd(q); {
		case end.IsZero():
		case m.now.Before(end):
			m.wakeFrom(end)
		default:
			ended = append(ended, q)
		}
	}
	slices.SortFunc(ended, func(a, b *request) int { return compareIDs(a.id, b.id) })
	for _, q := range ended {
		m.abort(q, m.leaseCause(q))
		q.lease, q.starvedLease = 0, 0
	}
}
