package engine

import (
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transfer"
)

// request is one caller's side of a room. A request lasts from the call until the caller has the result
// and the pages are free.
type request struct {
	id     messages.RoomID
	handle Handle
	prompt transfer.Prompt
	since  time.Time // the time of the call, from which prompt.Limit counts
	claim  Claim
	at     kv.Placement
	room   *entry // nil until the request leaves the queue

	ended, failed bool // the caller has the result
	released      bool // the room no longer touches the pages

	// For reports only.
	label   Label
	times   Times
	payload uint64
	outcome *messages.Outcome

	// Pooled engines only.
	onOpened func(*Opened, error)
	onEnded  func(*Ended)
	queued   time.Duration // how long the request waited for pages, in this engine or at decode
	taken    bool          // the pages in request.at are allocated from the pools
	inShare  bool          // the request counts towards Machine.unannounced
	freed    bool          // the caller no longer touches the pages

	// Prefill only.
	tokens   uint64        // the number of tokens that are computed in all layers
	chunked  bool          // a chunk has gone to the room
	computed time.Time     // when the last chunk came
	lease    time.Duration // see Open

	starvedLease time.Duration
	wait         time.Duration // how long the room waits for a grant; 0 means prompt.Limit

	// Decode only.
	from        Prefill
	prefix      uint64
	recomputes  bool           // see transfer.ReceiverConfig
	owns        []kv.PoolTable // naming engines: the pages and the slot that the request owns in Machine.pages
	quarantined bool
	quarantine  string // the reason for the quarantine
	waits
	inquiries
}

// admit registers a new request and reports whether the request may proceed. It refuses the request if
// the argument refusal is not nil, the room has ended, the engine is draining, or a later attempt is
// queued. The other side also learns of the refusal, unless the room has already completed.
func (m *Machine) admit(q *request, refusal *messages.Cause) bool {
	q.since, m.requests[q.id] = m.now, q
	if m.refuseEnded(q) {
		return false
	}
	if m.draining {
		refusal = m.cause(messages.CauseKind_CAUSE_DETACHED, "engine %s takes no rooms: its node is leaving", m.self)
	} else if later := m.queuedLater(q.id); later != nil {
		refusal = m.Superseded(q.id, later.id.Attempt).Cause
	} else {
		m.supersedeEarlier(q.id)
	}
	if refusal != nil {
		m.abort(q, refusal)
		return false
	}
	q.claim = m.pools.Claim(q.prefix, q.prompt.Length)
	if m.naming() {
		q.claim[len(q.claim)-1] = 0 // a naming engine has no metadata rows
	}
	return true
}

// refuseEnded refuses a request whose room has already ended in this engine. It reports whether it
// refused the request.
func (m *Machine) refuseEnded(q *request) bool {
	cause := m.Ended(m.now, q.id)
	if cause == nil {
		return false
	}
	if !m.Records.Get(m.now, q.id).GetComplete() {
		m.drop(q.id, q.from, cause, nil)
	}
	if !m.naming() {
		cause = messages.NewCause(cause.Kind, "it has ended: "+cause.Text, cause.Origin)
	}
	m.refuse(q, cause)
	return true
}

// queuedLater returns a queued request for a later attempt of a room, or nil.
func (m *Machine) queuedLater(id messages.RoomID) *request {
	q, _ := m.queue.First(func(q *request) bool { return q.id.Room == id.Room && q.id.Attempt > id.Attempt })
	return q
}

// supersedeEarlier ends the earlier attempts of a room, whether they are open or queued.
func (m *Machine) supersedeEarlier(id messages.RoomID) {
	if id.Attempt == 0 {
		return
	}
	if r := m.Earlier(id); r != nil {
		m.supersede(r)
	}
	for _, q := range m.queue.Remove(func(q *request) bool { return q.id.Room == id.Room && q.id.Attempt < id.Attempt }) {
		m.abort(q, m.Superseded(q.id, id.Attempt).Cause)
	}
}

func (m *Machine) supersede(r *entry) {
	m.deliver(r, transfer.Abort{Cause: m.Superseded(r.ID, r.ID.Attempt+1).Cause})
}

// abort gives up a request. A request without a room fails at once. If the request has a room, the room
// decides the result and may still complete.
func (m *Machine) abort(q *request, cause *messages.Cause) {
	switch {
	case q.ended:
	case q.room != nil:
		m.deliver(q.room, transfer.Abort{Cause: cause})
	default:
		m.refuse(q, cause)
		m.abandon(q.id, q.from, cause)
		m.decline(q, cause)
	}
}

// abandon fails a room that no caller will open in this engine, and notifies the other side.
func (m *Machine) abandon(id messages.RoomID, from Prefill, cause *messages.Cause) {
	m.record(id, from.Instance, &messages.Outcome{Cause: cause})
	m.drop(id, from, cause, nil)
	if r := m.Rooms[id]; r != nil {
		m.deliver(r, transfer.Abort{Cause: cause})
	}
}

// drop notifies prefill that a request has failed at decode. It does nothing for a completed room. It
// also does nothing for a room whose outcome is unknown.
func (m *Machine) drop(id messages.RoomID, from Prefill, cause *messages.Cause, except []messages.Member) {
	if !m.prefill && cause != nil && cause.Kind != messages.CauseKind_CAUSE_UNKNOWN_OUTCOME {
		r := m.Rooms[id]
		m.emit(&Drop{Room: id, From: m.self, Prefill: from, Cause: cause, Except: except, Met: r != nil && r.met && m.draining})
	}
}

// record stores the outcome of a room. If the room's request is still queued, in this engine or at
// decode, the request learns the outcome at once.
func (m *Machine) record(id messages.RoomID, peer string, o *messages.Outcome) {
	m.Records.Put(m.now, id, peer, o)
	if q := m.requests[id]; q != nil && q.room == nil {
		m.refuseEnded(q)
	}
	if !o.GetComplete() {
		m.answerInquiries(id)
	}
	delete(m.asked, id)
}

// refuse fails a request that never had a room. Only the request's caller is notified.
func (m *Machine) refuse(q *request, cause *messages.Cause) {
	m.dequeue(q)
	q.ended, q.failed, q.released = true, true, true
	if m.naming() {
		m.emit(Tell{Failed{q.handle, cause}})
	} else {
		cause = m.blameQueue(q, m.now.Sub(q.since), cause)
		m.emit(Callback(func() { q.onOpened(nil, &RefusedError{Room: q.id, Kind: cause.Kind, Text: cause.Text}) }))
	}
	m.report(q, &messages.Outcome{Cause: cause}, false)
	m.settle(q)
}

// finish gives the caller the result of its room, once. q is nil for a room without a caller.
func (m *Machine) finish(q *request, result *Ended) {
	if q == nil || q.ended {
		return
	}
	q.ended, q.failed = true, !result.Outcome.GetComplete()
	result.Outcome = m.explainUnpaired(q, result.Outcome)
	switch {
	case m.naming() && q.failed:
		m.emit(Tell{Failed{q.handle, result.Outcome.GetCause()}})
	case m.naming():
		m.emit(Tell{Complete{q.handle, result.Bytes, result.Copies, result.Value}})
	case q.onEnded != nil:
		if cause := m.blameQueue(q, q.queued, result.Outcome.GetCause()); cause != result.Outcome.GetCause() {
			result.Outcome = &messages.Outcome{Cause: cause}
		}
		m.emit(Callback(func() { q.onEnded(result) }))
	}
	m.report(q, result.Outcome, result.Excused)
	m.settle(q)
}

// blameQueue turns an expiry into "no capacity" for a caller that spent most of its time in the queue.
// Under overload, requests get pages just before their time limit and then expire. The request router in
// front of the engines must be able to tell this overload from a peer that never opened the room. Any other
// cause, or nil, is returned unchanged.
func (m *Machine) blameQueue(q *request, queued time.Duration, cause *messages.Cause) *messages.Cause {
	if cause.GetKind() != messages.CauseKind_CAUSE_EXPIRED || queued <= m.now.Sub(q.since)/2 {
		return cause
	}
	return m.cause(messages.CauseKind_CAUSE_NO_CAPACITY, "waited %.3gs for pages, and then the room expired: %s", queued.Seconds(), cause.Text)
}

// release notes that a room no longer touches the pages of its request q. q may be nil.
func (m *Machine) release(q *request) {
	if q != nil && !q.released {
		q.released = true
		m.leaveShare(q)
		m.settle(q)
	}
}

// settle frees the pages of a request once nothing uses the pages any more. If the caller also has the
// result, settle forgets the request. No other function frees a page.
func (m *Machine) settle(q *request) {
	if q.ended {
		m.agenda.set(q, time.Time{})
	}
	if q.taken && q.released && q.freed {
		q.taken = false
		m.pools.Give(q.at)
	}
	if !q.ended || !q.released || q.taken {
		return
	}
	if m.requests[q.id] == q {
		delete(m.requests, q.id)
		if m.naming() {
			m.numbers.add(m.now, q.id.Room)
		}
	}
	m.pages.give(q.owns)
	delete(m.handles, q.handle)
	if m.naming() && q.failed {
		m.emit(Tell{Quiet{q.handle}})
	}
}
