package engine

import (
	"cmp"

	"kvferry/messages"
)

// Two full pools can wait for each other: prefill's pool is full of requests that are queued at decode,
// and decode's pool is full of requests that are queued at prefill. To make this deadlock rare, decode
// gives only UnannouncedShare of its pool to unannounced requests. A request is unannounced while it has
// no pages at prefill. Announced requests may overtake unannounced requests and use the rest of the pool.
//
// The ranks of one instance must also serve the same requests, although messages reach the ranks at
// different times. So at decode only the decider chooses among queued requests, and the other ranks
// follow the decider's choice. At prefill a request overtakes earlier requests only if the engine is the
// sole rank.

func (m *Machine) enqueue(q *request) {
	if m.queue.Len() == 0 {
		m.moved = m.now
	}
	deadline := q.since.Add(q.prompt.Limit)
	m.queue.Add(q, deadline)
	if !m.prefill {
		m.find(q)
	}
	m.serve()
	if q.room != nil || q.ended {
		return
	}
	m.wakeBy(deadline)
	m.wakeFrom(m.now)
	if m.prefill {
		m.answerInquiries(q.id)
		return
	}
	m.review(q, m.queueState(), m.naming() || m.queue.Len() <= inquiriesMost)
	q.follows = m.awaitsDecider(q)
}

func (m *Machine) dequeue(q *request) { m.queue.Remove(func(w *request) bool { return w == q }) }

// serve gives pages to queued requests for as long as the pools allow.
func (m *Machine) serve() {
	for !m.naming() && m.queue.Len() > 0 {
		q := m.inTurn(m.next())
		if q == nil || len(m.Rooms) >= m.config.Limits.Rooms && m.Rooms[q.id] == nil {
			return
		}
		if m.refuseEnded(q) {
			continue
		}
		if !m.pools.fits(q.claim) {
			return
		}
		q.at, q.taken = m.pools.Take(q.prefix, q.prompt.Length)
		m.moved, q.times.Placed = m.now, m.now
		if !m.prefill {
			m.turns++
			q.turn = m.turns
			m.emit(ClearMeta{q.at.MetaRow})
		}
		m.enterShare(q)
		m.open(q)
		opened := &Opened{At: q.at}
		m.emit(Callback(func() { q.onOpened(opened, nil) }))
	}
}

// next returns the request that gets pages next, or nil. The pools may not have enough free pages for the
// request yet.
func (m *Machine) next() *request {
	head := m.first(func(*request) bool { return true })
	switch {
	case head == nil:
		return nil
	case m.prefill:
		return m.nextToSend(head)
	case head.follows:
		return m.first(func(q *request) bool { return q.announced })
	case head.announced || m.withinShare(head):
		return head
	}
	if q := m.first(func(q *request) bool { return q.announced && m.pools.fits(q.claim) }); q != nil {
		return q
	}
	if m.mayExceedShare(head) {
		return head
	}
	// If the head of the queue is larger than UnannouncedShare, the head will never fit in the share, so
	// smaller requests may overtake it. A smaller request may overtake only while prefill has seen neither
	// the smaller request nor the head. Otherwise prefill and decode would serve the two requests in
	// different orders.
	skip := m.large(head) && head.absent && m.now.Sub(head.since) >= routerSkew
	return m.first(func(q *request) bool { return q.announced || skip && q.absent && !q.follows && m.withinShare(q) })
}

// inTurn makes a follower serve requests in the decider's order. With different orders, followers could
// wait for each other. inTurn takes the request that m.next returned, or nil. If the decider has
// reported a turn for that request, inTurn returns the queued request with the earliest turn. Otherwise
// inTurn returns its argument.
func (m *Machine) inTurn(choice *request) *request {
	if choice == nil || choice.turn == 0 {
		return choice
	}
	for q := range m.queue.Each {
		if q.turn != 0 && q.turn < choice.turn && m.Earlier(q.id) == nil {
			choice = q
		}
	}
	return choice
}

// first returns the first queued request that matches, or nil. It skips requests that wait for their
// earlier attempt to end, so that the skipped requests do not delay the rest of the queue.
func (m *Machine) first(match func(*request) bool) *request {
	q, _ := m.queue.First(func(q *request) bool { return match(q) && m.Earlier(q.id) == nil })
	return q
}

// nextToSend returns the prefill request that gets pages next. A sole rank prefers a granted request,
// because a granted request holds pages at decode. This preference ends once the head of the queue has
// waited for half of its time limit. A stalled head, however, can be overtaken at any time.
func (m *Machine) nextToSend(head *request) *request {
	if m.unopened == 0 || !m.soleRank() || m.now.Sub(head.since) > head.prompt.Limit/2 && m.stalledAt(head) == nil {
		return head
	}
	granted := m.first(m.granted)
	if granted != nil && m.stalled(granted) { // only some decode ranks have pages for it
		return cmp.Or(m.first(m.receivable), granted)
	}
	return cmp.Or(granted, head)
}

func (m *Machine) soleRank() bool {
	return m.config.Layout.PP*m.config.Layout.CP*m.config.Layout.TP <= 1
}

// granted reports whether decode has pages for a request that is queued at prefill.
func (m *Machine) granted(q *request) bool { return m.Rooms[q.id] != nil }

// receivable reports whether a request that is queued at prefill has a grant, and is stalled at no decode rank.
func (m *Machine) receivable(q *request) bool { return m.granted(q) && !m.stalled(q) }

func (m *Machine) withinShare(q *request) bool {
	return m.pools.Within(q.claim, m.unannounced, m.config.Limits.UnannouncedShare)
}

// large reports whether a request alone exceeds UnannouncedShare.
func (m *Machine) large(q *request) bool {
	return !m.pools.Within(q.claim, nil, m.config.Limits.UnannouncedShare)
}

// mayExceedShare reports whether the head of the queue gets pages beyond UnannouncedShare. This exception
// exists for callers that wait for pages at decode before they open the room at prefill. The exception
// has three requirements. First, prefill has not seen the head, or is not paired. Second, either the head
// alone exceeds the share, or the whole queue fits in the free pages. Third, the head has waited for
// routerSkew. If prefill's pool is crowded, the head must also have waited for half of its time limit.
func (m *Machine) mayExceedShare(head *request) bool {
	if m.now.Sub(head.since) < routerSkew || !head.absent && m.Pairs[head.from.Instance] != nil {
		return false
	}
	// A crowded prefill cannot serve the head until other requests leave its pool. Those requests may need
	// this engine's free pages to finish, so the head does not take the pages yet.
	if head.crowded && m.now.Sub(head.since) < head.prompt.Limit/2 {
		return false
	}
	var all Claim
	m.queue.Each(func(q *request) bool {
		all = all.Add(q.claim)
		return m.pools.fits(all)
	})
	return m.pools.fits(all) || m.large(head)
}

// enterShare is called on both sides when q receives its pages. It adds them to m.unannounced if q has no
// pages on the other side yet. A follower always adds them.
func (m *Machine) enterShare(q *request) {
	if q.reported != messages.Inquire_MOVING {
		m.inquire(q, askPrefill, messages.Inquire_MOVING) // prefill must stop treating the request as stalled
	}
	// A follower does not know which requests the decider counts, so the follower counts every request.
	q.inShare = m.follower() || !q.announced && !m.granted(q)
	if q.inShare {
		m.unannounced = m.unannounced.Add(q.claim)
	}
}

// leaveShare stops counting the request q as unannounced. q may be nil.
func (m *Machine) leaveShare(q *request) {
	if q != nil && q.inShare {
		q.inShare, m.unannounced = false, m.unannounced.Sub(q.claim)
	}
}

// timedOut returns the cause for a request whose time limit passed in the queue.
func (m *Machine) timedOut(q *request) *messages.Cause {
	if m.naming() {
		return m.cause(messages.CauseKind_CAUSE_EXPIRED, "%s", m.notFound(q))
	}
	return m.cause(messages.CauseKind_CAUSE_NO_CAPACITY, "waited %v for the pages of tokens %d to %d: %s", q.prompt.Limit, q.prefix, q.prompt.Length, m.whyNoPages(q))
}

// whyNoPages explains why a request is still queued.
func (m *Machine) whyNoPages(q *request) string {
	why := m.pools.Free()
	if q.follows && !q.announced {
		why += ", and the first rank has no pages for the request"
	} else if !m.prefill && !q.announced && !m.withinShare(q) && m.pools.fits(q.claim) {
		why += ", but they are reserved for rooms that have pages at prefill"
	}
	return why
}
