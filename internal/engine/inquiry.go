package engine

import (
	"maps"
	"slices"
	"time"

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
	stepAge  time.Duration // if expected: how long the decode engine had made no step
}

// inquire asks other engines about a request. No other function sends Inquire.
//
// Prefill may have many candidates, so at first only the first rank of each DP group is asked. All ranks are asked about a request
// that keeps waiting for pages, because each has its own lease, and must fail the request if this engine is lost.
func (m *Machine) inquire(q *request, to audience, queue messages.Inquire_Queue) {
	send := func(p *messages.Pairing, all []messages.Member, body *messages.Inquire, asked func(messages.Engine) bool) {
		for _, member := range all {
			if asked(member.Engine) {
				m.Send(q.id, p, member.Engine, body)
			}
		}
	}
	body, allRanks := &messages.Inquire{}, false
	if q.expected {
		body.Expected, allRanks = m.expectation(), m.prefills.named(q.from) != ""
		body.StepAgeNs = m.stepAge().Nanoseconds()
	} else if q.room == nil {
		body.Queue, body.Length, allRanks = queue, q.prompt.Length, !m.naming() || m.now.Sub(q.since) >= inquiryEvery
	}
	q.reported = queue
	candidates := m.candidates(q.from)
	inGroup := func(e messages.Engine) bool { return q.from.DP < 0 || q.from.DP == e.Rank.DP }
	for _, name := range slices.Sorted(maps.Keys(m.Pairs)) {
		switch p, named := m.Pairs[name], slices.Contains(candidates, name); {
		case named && to&askPrefill != 0:
			send(p, p.PrefillEngine, body, func(e messages.Engine) bool { return inGroup(e) && (isFirst(e.Rank) || allRanks) })
			if q.from.DP < m.dpSize(name) {
				q.noteAsked(name, m.now)
			}
		case !named && to&askOthers != 0:
			send(p, p.PrefillEngine, &messages.Inquire{}, func(e messages.Engine) bool { return isFirst(e.Rank) })
		}
	}
	if p := m.Pairs[q.from.Instance]; p != nil && to&(askDecider|askSiblings) != 0 {
		send(p, p.DecodeEngine, &messages.Inquire{}, func(e messages.Engine) bool {
			return e.Rank.DP == m.self.Rank.DP && e != m.self && (isFirst(e.Rank) || to&askSiblings != 0)
		})
	}
	if q.room != nil && !q.room.met {
		m.contactNamesake(q)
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

// follower reports whether this is a pooled decode engine that is not the decider.
func (m *Machine) follower() bool { return !m.prefill && !m.naming() && !isFirst(m.self.Rank) }

// awaitsDecider reports whether a follower has yet to learn that a request has pages at the decider.
func (m *Machine) awaitsDecider(q *request) bool {
	return m.follower() && !q.announced && m.Pairs[q.from.Instance] != nil
}

// onInquired handles the answer of a prefill engine or of another decode rank.
func (m *Machine) onInquired(a Arrival, answer *messages.Inquired) {
	q, sibling := m.requests[a.ID], a.From.Instance == m.self.Instance
	if q != nil {
		delete(q.unanswered, a.From.Instance)
	}
	switch {
	case m.expected.byRoom[a.ID] != nil && !sibling:
		m.onExpectedAnswer(m.expected.byRoom[a.ID], a, answer)
	case q == nil:
	case q.room != nil, m.naming() && !sibling && !slices.Contains(m.candidates(q.from), a.From.Instance):
		m.note(q, a.From, answer)
	case m.naming():
		if answer.GetKnown() && !sibling {
			if answer.GetFailed() == nil { // any instance may have heard of a failure
				m.noteAlias(q.from, a.From.Instance)
			}
			q.from = Prefill{Instance: a.From.Instance, DP: a.From.Rank.DP, Contact: q.from.Contact}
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
		q.crowded = answer.GetCrowded()
		if isFirst(a.From.Rank) && isFirst(m.self.Rank) {
			q.absent = !slices.Contains(q.contacts, a.From)
		}
		q.announced = q.announced || answer.GetKnown() && isFirst(a.From.Rank) && isFirst(m.self.Rank)
	}
}

// onInquire answers an inquiry from a decode engine. It remembers the inquiry, so that later changes of
// the room's state can be reported to the decode engine.
func (m *Machine) onInquire(a Arrival, body *messages.Inquire) {
	if !m.prefill && a.From.Instance != m.self.Instance { // release 0.3.0 asks for decode's roll, and waits if it gets no answer
		return
	}
	answer := m.answer(a.ID)
	// Crowded stays false while another decode replica is backlogged. Prefill can then free pages by failing
	// the requests that wait for that replica; see stall.go.
	if m.prefill && !m.naming() && !answer.Known && !m.backlogBeside(a.From) {
		answer.Crowded = !m.pools.Within(m.pools.Claim(0, min(body.GetLength(), transfer.LengthMost)), m.unannounced, 100)
	}
	m.reply(a, answer)
	i := &inquiry{from: a.From, queue: body.GetQueue(), expected: body.GetExpected() != messages.Inquire_NONE, at: m.now}
	i.stepAge = time.Duration(max(body.GetStepAgeNs(), 0))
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
	m.asked[a.ID] = append(m.asked[a.ID], i)
	if i.expected {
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
		// Decode may ask several instances. That this one has lost decode says nothing about a request that it has never had.
		if m.prefill && m.naming() && o.GetCause().GetKind() == messages.CauseKind_CAUSE_PEER_LOST && !m.used(id.Room, 0) {
			return &messages.Inquired{}
		}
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
