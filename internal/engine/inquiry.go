package engine

import (
	"maps"
	"slices"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
)

// A request that is queued at decode has no room, so prefill cannot learn of the request from a grant.
// Decode sends inquiries instead. Through the inquiries and their answers, each side learns the state of
// the request on the other side: whether the request is known, has pages, or has been given up.

// inquiries is what decode has learned about a queued request. For the decider, "upstream" means prefill.
// For the other decode ranks (the followers), "upstream" means the decider.
type inquiries struct {
	askAt     time.Time              // when the next inquiry is due
	reported  messages.Inquire_Queue // the queue state that the last inquiry reported
	announced bool                   // the request has pages upstream
	absent    bool                   // the upstream engine has not seen the request
	crowded   bool                   // the request does not fit in prefill's pool, because rooms without a grant hold too much of the pool
	contacts  []messages.Engine      // prefill engines that have the request
	turn      uint64                 // the request's position in the order in which the decider gives out pages
	follows   bool                   // this rank allocates pages for the request only after the decider has allocated its own pages
	answered  bool                   // the decider has answered an inquiry
}

// inquiry is the latest inquiry from one decode engine about one room.
type inquiry struct {
	from     messages.Engine
	queue    messages.Inquire_Queue
	expected bool // the request has no pages at decode, and queue is FULL if decode's own queue stands still
	at       time.Time
}

// inquire sends the inquiries that are due, the most overdue first.
func (m *Machine) inquire() {
	state, limit := m.queueState(), len(m.out)+inquiriesMost
	for _, q := range slices.SortedStableFunc(m.queue.Each, func(a, b *request) int { return a.askAt.Compare(b.askAt) }) {
		if (!m.now.Before(q.askAt) || q.reported != state) && len(m.out) < limit {
			m.askAgain(q, state)
		}
		m.wakeFrom(q.askAt)
		if at := q.since.Add(routerSkew); m.now.Before(at) { // mayExceedShare may change its answer once routerSkew has passed
			m.wakeFrom(at)
		}
	}
}

// askAgain repeats an inquiry. In a long queue, a follower that waits for the decider asks only the decider,
// except about the head of the queue. The decider's own inquiries tell prefill that the request is queued.
func (m *Machine) askAgain(q *request, state messages.Inquire_Queue) {
	long := m.queue.Len() > queueShort && m.queue.entries[0].value != q
	if long && q.follows && !q.announced && !q.askAt.IsZero() {
		q.reported = state
	} else {
		m.ask(q, state)
	}
	if m.askDecider(q); long {
		q.askAt = m.now.Add(inquirySlow)
	}
}

// checkSiblings asks the other decode ranks about each room that has reached its time limit. If a rank
// still lacks the room, onInquired aborts the room. The decider would otherwise wait for a vote from the
// rank that lacks the room.
func (m *Machine) checkSiblings() {
	var due []*request
	for _, q := range m.requests {
		switch {
		case q.room == nil || q.ended:
		case m.now.Before(q.askAt):
			m.wakeFrom(q.askAt)
		case q.room.Pairing != nil:
			due = append(due, q)
		}
	}
	slices.SortFunc(due, func(a, b *request) int { return compareIDs(a.id, b.id) })
	for _, q := range due {
		q.askAt = m.now.Add(inquirySlow)
		m.wakeBy(q.askAt)
		for _, to := range q.room.Pairing.DecodeEngine {
			if to.Engine.Rank.DP == m.self.Rank.DP && to.Engine != m.self {
				m.Send(q.id, q.room.Pairing, to.Engine, &messages.Inquire{})
			}
		}
	}
}

// leads reports whether this engine is the decider of several decode ranks.
func (m *Machine) leads() bool { return !m.prefill && isFirst(m.self.Rank) && !m.soleRank() }

// queueState returns the state of decode's queue.
func (m *Machine) queueState() messages.Inquire_Queue {
	after := m.config.Limits.StallAfter
	if m.naming() || m.queue.Len() == 0 || m.now.Sub(m.moved) < after && m.now.Sub(m.queue.entries[0].value.since) < 2*after {
		return messages.Inquire_MOVING
	}
	switch q := m.next(); {
	case q == nil: // the queue waits for prefill, not for pages
		return messages.Inquire_MOVING
	case m.now.Sub(m.moved) < after || m.pools.Within(q.claim, m.unannounced, 100):
		return messages.Inquire_FULL
	}
	return messages.Inquire_BLOCKED
}

// ask sends an inquiry to the prefill engines that may compute a request. A naming engine may have to ask
// every instance, so it begins with only the first rank of each DP group. If the request keeps waiting,
// the engine asks all ranks, because each prefill rank must fail the request if this engine is lost.
func (m *Machine) ask(q *request, state messages.Inquire_Queue) {
	allRanks := !m.naming() || m.now.Sub(q.since) >= inquiryEvery
	q.askAt, q.reported = m.now.Add(inquiryEvery), state
	m.sendToPrefill(q.id, q.from, allRanks, &messages.Inquire{Queue: state, Length: q.prompt.Length})
}

// sendToPrefill sends an inquiry to the first rank, or to all ranks, of each DP group that may compute a request.
func (m *Machine) sendToPrefill(id messages.RoomID, from Prefill, allRanks bool, inquiry *messages.Inquire) {
	for _, name := range m.candidates(from) {
		p := m.Pairs[name]
		if p == nil {
			continue
		}
		for _, to := range p.PrefillEngine {
			if r := to.Engine.Rank; (from.DP < 0 || from.DP == r.DP) && (isFirst(r) || allRanks) {
				m.Send(id, p, to.Engine, inquiry)
			}
		}
	}
}

// follower reports whether this is a pooled decode engine that is not the decider.
func (m *Machine) follower() bool { return !m.prefill && !m.naming() && !isFirst(m.self.Rank) }

// askDecider asks whether a follower's request has pages at the decider. It reports whether it sent an
// inquiry.
func (m *Machine) askDecider(q *request) bool {
	p := m.Pairs[q.from.Instance]
	if p == nil || !m.follower() || q.announced {
		return false
	}
	decider, _ := p.Member(false, kv.Rank{DP: m.self.Rank.DP})
	m.Send(q.id, p, decider.Engine, &messages.Inquire{})
	return true
}

// onInquired handles the answer of a prefill engine or of another decode rank.
func (m *Machine) onInquired(a Arrival, answer *messages.Inquired) {
	q, sibling := m.requests[a.ID], a.From.Instance == m.self.Instance
	switch {
	case m.expected.byRoom[a.ID] != nil && !sibling:
		m.onExpectedAnswer(m.expected.byRoom[a.ID], a, answer)
	case q == nil:
	case q.room != nil && !sibling:
		m.onConfirmation(q, a.From, answer)
	case q.room != nil:
		if m.leads() && !answer.GetKnown() && answer.GetFailed() == nil {
			m.abort(q, m.cause(messages.CauseKind_CAUSE_EXPIRED, "receiver %s has not opened the room within %v", a.From, q.prompt.Limit))
		}
	case m.naming():
		if answer.GetKnown() && !sibling {
			q.from = Prefill{Instance: a.From.Instance, DP: a.From.Rank.DP}
			m.open(q)
		}
	case !sibling && a.From.Instance != q.from.Instance:
	case answer.GetFailed() != nil:
		m.abort(q, failure(answer.GetFailed()))
	case sibling:
		q.announced, q.turn = q.announced || answer.GetKnown(), max(q.turn, answer.GetTurn())
		q.absent = !answer.GetKnown() && !answer.GetWaiting()
		// After inquiryEvery, stop waiting for a decider that does not have the request. The caller may be
		// waiting for this rank's pages before calling the decider. The decider's first answer never ends
		// the wait. That answer may arrive late after a lost message, and the decider may have received the
		// request in the meantime.
		q.follows = answer.GetWaiting() || m.now.Sub(q.since) < inquiryEvery || !q.answered
		q.answered = true
	default:
		if (answer.GetKnown() || answer.GetWaiting()) && !slices.Contains(q.contacts, a.From) {
			q.contacts = append(q.contacts, a.From)
		}
		if q.crowded = answer.GetCrowded(); isFirst(a.From.Rank) && isFirst(m.self.Rank) {
			q.absent = !slices.Contains(q.contacts, a.From)
		}
		q.announced = q.announced || answer.GetKnown() && isFirst(a.From.Rank) && isFirst(m.self.Rank)
	}
}

// onInquire answers an inquiry from a decode engine. It remembers the inquiry, so that later changes of
// the room's state can be reported to the decode engine.
func (m *Machine) onInquire(a Arrival, body *messages.Inquire) {
	answer := m.answer(a.ID)
	answer.Roll = m.roll.says(m.now, a.ID.Room)
	// Crowded stays false while another decode replica is backlogged. Prefill can then free pages by failing
	// the requests that wait for that replica; see stall.go.
	if m.prefill && !m.naming() && !answer.Known && !m.backlogBeside(a.From) {
		answer.Crowded = !m.pools.Within(m.pools.Claim(0, min(body.GetLength(), transfer.LengthMost)), m.unannounced, 100)
	}
	m.reply(a, answer)
	if !m.prefill && a.From.Instance != m.self.Instance { // prefill searches for the request, and asks again
		return
	}
	i := &inquiry{from: a.From, queue: body.GetQueue(), expected: body.GetExpected() != messages.Inquire_NONE, at: m.now}
	if body.GetExpected() == messages.Inquire_STANDING {
		i.queue = messages.Inquire_FULL
	}
	if r := m.Rooms[a.ID]; m.Records.Get(m.now, a.ID) != nil || i.expected && r != nil && r.Peer != "" {
		return
	}
	if len(m.asked) >= askedMost+len(m.requests) {
		maps.DeleteFunc(m.asked, func(id messages.RoomID, _ []*inquiry) bool { return m.requests[id] == nil })
	}
	m.forgetInquiry(a)
	if m.asked[a.ID] = append(m.asked[a.ID], i); i.expected {
		m.wakeBy(m.now.Add(leaseLeast))
	}
	if i.queue != messages.Inquire_MOVING {
		m.noteBacklog(a.From, 0)
		m.wakeFrom(m.now)
	}
}

// forgetInquiry removes the inquiry of the engine a.From about the room a.ID.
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
	answer := &messages.Inquired{Known: q != nil && q.room != nil, Waiting: q != nil && q.room == nil}
	answer.Unclaimed = m.prefill && answer.Known && !q.ended && q.room.Peer == ""
	if answer.Known && m.leads() {
		answer.Turn = q.turn
	}
	return answer
}

// answerInquiries sends the new state of a room to the decode engines that have asked about the room.
func (m *Machine) answerInquiries(id messages.RoomID) {
	for _, i := range m.asked[id] {
		if p := m.PairingOf(nil, i.from.Instance); p != nil {
			m.Send(id, p, i.from, m.answer(id))
		}
	}
}

// onContactLost ends the requests that a lost engine had asked about, unless another decode replica has
// them. It also ends the queued requests that the lost engine had reported as open or queued.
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
