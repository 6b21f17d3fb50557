package engine

import (
	"maps"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
)

// A request that is queued at decode has no room, so no grant tells prefill about it. Decode sends
// inquiries instead. Through them each side learns whether the other has the request, has pages for
// it, or has given it up.

// inquiries is what decode has learned about a queued request.
type inquiries struct {
	askAt     time.Time              // when the next inquiry is due
	reported  messages.Inquire_Queue // the state in the last inquiry
	announced bool                   // it has pages at prefill and, if another rank decides, at the decider
	absent    bool                   // prefill's caller has not opened it yet
	crowded   bool                   // it would not fit beside prefill's rooms that have no grant
	contacts  []messages.Engine      // prefill engines that have it
	awaited   bool                   // another rank has asked the decider about it
}

// inquiry is the latest inquiry that prefill has from one decode engine about one room.
type inquiry struct {
	from  messages.Engine
	queue messages.Inquire_Queue
	at    time.Time
}

// inquire sends the inquiries that are due, the most overdue first.
func (m *Machine) inquire() {
	state, limit := m.queueState(), len(m.out)+inquiriesMost
	for _, q := range slices.SortedStableFunc(m.queue.Each, func(a, b *request) int { return a.askAt.Compare(b.askAt) }) {
		if (!m.now.Before(q.askAt) || q.reported != state) && len(m.out) < limit {
			m.ask(q, state)
		}
		m.wakeFrom(q.askAt)
		if m.now.Sub(q.since) < inquiryPause { // mayExceedShare changes its answer then
			m.wakeFrom(m.now)
		}
	}
}

// queueState returns the state of decode's queue.
func (m *Machine) queueState() messages.Inquire_Queue {
	if m.naming() || m.now.Sub(m.moved) < m.config.Limits.StallAfter {
		return messages.Inquire_MOVING
	}
	switch q := m.next(); {
	case q == nil: // the queue waits for prefill, not for pages
		return messages.Inquire_MOVING
	case m.pools.Within(q.claim, m.unannounced, 100):
		return messages.Inquire_FULL
	}
	return messages.Inquire_BLOCKED
}

// ask sends an inquiry to the prefill engines that may compute a request, and to its decider. A
// naming engine may have to ask every instance, so it asks only the first rank of each DP group.
func (m *Machine) ask(q *request, state messages.Inquire_Queue) {
	q.askAt, q.reported = m.now.Add(inquiryEvery), state
	for _, name := range m.candidates(q.from) {
		p := m.Pairs[name]
		if p == nil {
			continue
		}
		for _, to := range p.PrefillEngine {
			if r := to.Engine.Rank; (q.from.DP < 0 || q.from.DP == r.DP) && (isFirst(r) || !m.naming()) {
				m.Send(q.id, p, to.Engine, &messages.Inquire{Queue: state, Length: q.prompt.Length})
			}
		}
		if !m.naming() && !isFirst(m.self.Rank) && !q.announced {
			m.Send(q.id, p, m.siblings(p)[0], &messages.Inquire{})
		}
	}
}

// siblings returns the decode engines of this engine's DP group, the decider first.
func (m *Machine) siblings(p *messages.Pairing) (all []messages.Engine) {
	for _, e := range p.DecodeEngine {
		if e.Engine.Rank.DP == m.self.Rank.DP {
			all = append(all, e.Engine)
		}
	}
	return all
}

// tellSiblings reports to the other ranks that the decider has pages for an announced request. It
// saves the messages if no rank has asked and no request is queued here.
func (m *Machine) tellSiblings(q *request) {
	if p := m.Pairs[q.from.Instance]; p != nil && isFirst(m.self.Rank) && !q.released && (q.awaited || m.queue.Len() > 0) {
		for _, to := range m.siblings(p)[1:] {
			m.Send(q.id, p, to, &messages.Inquired{Known: true})
		}
	}
}

// onInquired handles the answer of a prefill engine or of the decider.
func (m *Machine) onInquired(a Arrival, answer *messages.Inquired) {
	q, sibling := m.requests[a.ID], a.From.Instance == m.self.Instance
	switch {
	case q == nil || q.room != nil:
	case m.naming():
		if answer.GetKnown() && !sibling {
			q.from = Prefill{Instance: a.From.Instance, DP: a.From.Rank.DP}
			m.open(q)
		}
	case !sibling && a.From.Instance != q.from.Instance:
	case answer.GetFailed() != nil:
		m.abort(q, failure(answer.GetFailed()))
	case sibling:
		q.announced = q.announced || answer.GetKnown()
	default:
		if (answer.GetKnown() || answer.GetWaiting()) && !slices.Contains(q.contacts, a.From) {
			q.contacts = append(q.contacts, a.From)
		}
		q.absent, q.crowded = len(q.contacts) == 0, answer.GetCrowded()
		q.announced = q.announced || answer.GetKnown() && isFirst(a.From.Rank) && isFirst(m.self.Rank)
	}
}

// onInquire answers an inquiry. Prefill also remembers it, to report later changes by itself.
func (m *Machine) onInquire(a Arrival, body *messages.Inquire) {
	answer := m.answer(a.ID)
	if m.prefill && !m.naming() && !m.backlogBeside(a.From) { // requests for a backlogged replica would be shed
		answer.Crowded = !m.pools.Within(m.pools.Claim(0, min(body.GetLength(), transfer.LengthMost)), m.unannounced, 100)
	}
	m.reply(a, answer)
	if !m.prefill {
		if q := m.requests[a.ID]; q != nil {
			q.awaited = true
		}
		return
	}
	if m.Records.Get(m.now, a.ID) != nil {
		return
	}
	if len(m.asked) >= askedMost+len(m.requests) {
		maps.DeleteFunc(m.asked, func(id messages.RoomID, _ []*inquiry) bool { return m.requests[id] == nil })
	}
	m.forgetInquiry(a)
	m.asked[a.ID] = append(m.asked[a.ID], &inquiry{a.From, body.GetQueue(), m.now})
	if body.GetQueue() != messages.Inquire_MOVING {
		m.noteBacklog(a.From, 0)
		m.wakeFrom(m.now)
	}
}

// forgetInquiry removes the inquiry that the sender of a message made about its room.
func (m *Machine) forgetInquiry(a Arrival) {
	if all, ok := m.asked[a.ID]; ok {
		m.asked[a.ID] = slices.DeleteFunc(all, func(i *inquiry) bool { return i.from == a.From })
	}
}

// answer returns the state of a room in this engine.
func (m *Machine) answer(id messages.RoomID) *messages.Inquired {
	if o := m.Records.Get(m.now, id); o != nil {
		return &messages.Inquired{Known: m.prefill, Failed: o.GetCause()}
	}
	q := m.requests[id]
	return &messages.Inquired{Known: q != nil && q.room != nil && (m.prefill || !q.inShare), Waiting: q != nil && q.room == nil}
}

// answerInquiries sends the new state of a room to the decode engines that have asked for it.
func (m *Machine) answerInquiries(id messages.RoomID) {
	for _, i := range m.asked[id] {
		if p := m.Pairs[i.from.Instance]; p != nil {
			m.Send(id, p, i.from, m.answer(id))
		}
	}
}

// onContactLost ends the requests that are known, from inquiries, to have been at a lost engine.
func (m *Machine) onContactLost(ev *pairing.EngineLost) {
	for _, q := range m.queue.Remove(func(q *request) bool { return slices.Contains(q.contacts, ev.Engine) }) {
		m.refuse(q, failure(ev.Cause))
		m.abandon(q.id, q.from, failure(ev.Cause))
	}
	for _, id := range sortedIDs(m.asked) {
		if slices.ContainsFunc(m.asked[id], func(i *inquiry) bool { return i.from == ev.Engine }) {
			lost := Arrival{ID: id, From: ev.Engine}
			m.forgetInquiry(lost)
			m.onDropped(lost, ev.Cause)
		}
	}
}
