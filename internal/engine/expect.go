package engine

import (
	"slices"
	"time"

	"kvferry/messages"
)

// A request may wait in a naming decode engine's own queue for minutes, without pages and so without a room.
// Prefill cannot tell it from a request that its router has forgotten. So decode says that it expects the
// room, in a repeated inquiry. That renews the lease of prefill's pages, but never the room's time limit.

// expectation is a request in the queue of a naming decode engine.
type expectation struct {
	id    messages.RoomID
	from  Prefill
	until time.Time
	askAt time.Time
}

// expectations holds the expected rooms of a decode engine.
type expectations struct {
	byRoom map[messages.RoomID]*expectation
	due    []*expectation // ascending by askAt; an entry that byRoom lacks has ended
	moved  time.Time      // when a request last left the queue, or entered an empty one
}

func (m *Machine) onExpect(c Expect) {
	x, id := &m.expected, messages.RoomID{Room: c.Room}
	if m.prefill || m.draining || x.byRoom[id] != nil || len(x.due) >= RoomsMost || m.used(c.Room, 0) {
		return
	}
	if len(x.byRoom) == 0 {
		x.byRoom, x.moved = map[messages.RoomID]*expectation{}, m.now
	}
	e := &expectation{id: id, from: c.Prefill, until: m.now.Add(c.Limit), askAt: m.now.Add(expectEvery)}
	x.byRoom[id], x.due = e, append(x.due, e)
	_ = m.contact(c.Prefill) // a failure is reported when the request asks for its cache
	m.announce(e)
	m.wakeBy(e.askAt)
}

// end forgets the expectation of a room, because its request has left the engine's queue.
func (x *expectations) end(now time.Time, id messages.RoomID) {
	if x.byRoom[id] != nil {
		delete(x.byRoom, id)
		x.moved = now
	}
}

// renew repeats the expectations that are due.
func (m *Machine) renew() {
	x := &m.expected
	for limit := len(m.out) + inquiriesMost; len(x.due) > 0; x.due = x.due[1:] {
		switch e := x.due[0]; {
		case x.byRoom[e.id] != e:
		case !m.now.Before(e.until):
			delete(x.byRoom, e.id)
		case m.now.Before(e.askAt) || len(m.out) >= limit:
			m.wakeFrom(e.askAt)
			return
		default:
			m.announce(e)
			e.askAt, x.due = m.now.Add(expectEvery), append(x.due, e)
		}
	}
}

// announce tells prefill about an expectation. Each prefill rank has its own lease, so all must hear it.
// Until the instance is known, only the first ranks of the candidates are asked.
func (m *Machine) announce(e *expectation) {
	inquiry := &messages.Inquire{Expected: messages.Inquire_QUEUED}
	if m.now.Sub(m.expected.moved) >= m.config.Limits.StallAfter {
		inquiry.Expected = messages.Inquire_STANDING
	}
	m.sendToPrefill(e.id, e.from, m.prefills.named(e.from) != "", inquiry)
}

// onExpectedAnswer narrows an expectation to the prefill ranks that have its request.
func (m *Machine) onExpectedAnswer(e *expectation, a Arrival, answer *messages.Inquired) {
	switch found := (Prefill{Instance: a.From.Instance, DP: a.From.Rank.DP}); {
	case answer.GetFailed() != nil:
		delete(m.expected.byRoom, e.id) // the engine learns the cause when it asks for the cache
	case answer.GetKnown() && e.from != found:
		told := m.prefills.named(e.from) != ""
		if e.from = found; !told {
			m.announce(e)
		}
	}
}

// lease returns the lease that applies to a request now, or 0.
func (m *Machine) lease(q *request) time.Duration {
	if m.starved && q.starvedLease > 0 {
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
		if i.at.After(renewed) {
			renewed = i.at
		}
	}
	return renewed.Add(m.lease(q))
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
		m.abort(q, m.cause(messages.CauseKind_CAUSE_EXPIRED, "no decode engine has expected or asked for the request for %v, its lease", m.lease(q)))
		q.lease, q.starvedLease = 0, 0
	}
}
