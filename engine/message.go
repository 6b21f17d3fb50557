package engine

import (
	"cmp"
	"slices"

	"kvferry/messages"
	"kvferry/messages/codes"
	"kvferry/transfer"
)

// onMessage handles a message from another engine that did not go straight to its room.
func (m *Machine) onMessage(ev *FromPeer) {
	opens, handle := usefulEarly, m.onMessageAtDecode
	if m.prefill {
		opens, handle = transfer.Opens, m.onMessageAtPrefill
	}
	if a, ok := m.Arrive(m.now, ev, opens, m.supersede); ok {
		handle(a, m.Rooms[a.ID])
		if r := m.Rooms[a.ID]; r != nil {
			r.peerTraceparent = cmp.Or(r.peerTraceparent, labelText(ev.Body.(*messages.Room).GetTraceparent()))
		}
	}
}

func (m *Machine) onMessageAtPrefill(a Arrival, r *entry) {
	switch body := a.Body.(type) {
	case *messages.Inquire:
		m.onInquire(a, body)
	case *messages.Dropped:
		m.onDropped(a, body.GetCause())
	}
	if !forRoom(a.Body) {
		return
	}
	if r == nil {
		if !m.takesUnopened() {
			return // not acknowledged, so decode sends the message again
		}
		r = m.addUnopened(a)
		m.startSender(r, m.now, transfer.SenderConfig{})
	}
	if r.Peer == "" && a.From.Instance != m.self.Instance {
		m.meet(r, a)
	}
	m.deliver(r, transfer.Received{From: a.From, Body: a.Body})
	if r.request == nil && m.queuedLater(r.ID) != nil {
		m.supersede(r)
	}
	if cause := m.silence(m.self.Instance, m.self.Rank.DP); cause != nil && r.request == nil {
		m.deliver(r, transfer.Abort{Cause: cause})
	}
}

// meet binds a prefill room to the first decode replica that sends a message to the room.
func (m *Machine) meet(r *entry, a Arrival) {
	if len(m.asked[r.ID]) == 0 { // the request did not queue at the replica that sent the message
		delete(m.backlogged, replicaOf(a.From))
	}
	if q := r.request; q != nil && !q.computed.IsZero() && m.stalled(q) {
		m.noteBacklog(a.From, m.now.Sub(q.computed))
	}
	m.forgetInquiry(a)
	if all, ok := m.asked[r.ID]; ok { // one rank may have expected the room for all
		m.asked[r.ID] = slices.DeleteFunc(all, func(i *inquiry) bool { return i.expected })
	}
	m.kind.onAnnounced(r.request)
	r.Peer, r.replica = a.From.Instance, replicaOf(a.From)
	r.decodeDP = &r.replica.dp
	m.Pair(r)
}

// onDropped ends a prefill room that decode has given up, unless another decode replica has the request.
func (m *Machine) onDropped(a Arrival, cause *messages.Cause) {
	r := m.Rooms[a.ID]
	queuedElsewhere := slices.ContainsFunc(m.asked[a.ID], func(i *inquiry) bool { return replicaOf(i.from) != replicaOf(a.From) })
	switch {
	case r != nil && r.replica == replicaOf(a.From), r != nil && r.Peer == "" && !queuedElsewhere:
		m.deliver(r, transfer.Abort{Cause: failure(cause)})
	case r == nil && !queuedElsewhere:
		m.record(a.ID, replicaOf(a.From), &messages.Outcome{Cause: failure(cause)})
	default:
		m.forgetInquiry(a)
	}
}

// usefulEarly reports whether decode can use a message before its caller has opened the room.
func usefulEarly(body any) bool {
	switch b := body.(type) {
	case *messages.Landed, *messages.Failed:
		return true
	case *messages.Outcome:
		return !b.GetComplete()
	}
	return false
}

func (m *Machine) onMessageAtDecode(a Arrival, r *entry) {
	if r != nil && forRoom(a.Body) {
		m.deliver(r, transfer.Received{From: a.From, Body: a.Body})
		return
	}
	switch body := a.Body.(type) {
	case *messages.Inquire:
		m.onInquire(a, body)
	case *messages.Inquired:
		m.onInquired(a, body)
	case *messages.Offered:
		m.onOffered(a, body)
	case *messages.Outcome:
		if a.From.Instance == m.self.Instance {
			m.record(a.ID, replicaOf(a.From), &messages.Outcome{Cause: failure(body.GetCause())})
			m.reply(a, &messages.OutcomeAck{})
		}
	case *messages.Failed:
		m.onEarlyFailure(a, body)
	case *messages.Landed:
		m.votes.Keep(m.now, a.ID, a.From, body)
	}
}

// onEarlyFailure decides a room that has failed elsewhere before the decider opened it. Without an
// answer, the engine that reported the failure would wait beyond its own time limit.
func (m *Machine) onEarlyFailure(a Arrival, f *messages.Failed) {
	q, silent := m.requests[a.ID], m.silence(m.self.Instance, m.self.Rank.DP) != nil
	if f.GetVoted() && (q == nil && !silent || q != nil && q.room != nil) || !isFirst(m.self.Rank) {
		// If the reporting engine has voted, the room may have completed and the room's record may have been
		// evicted. Do not guess the outcome, unless a silent rank keeps the caller from coming.
		m.votes.Keep(m.now, a.ID, a.From, f)
		return
	}
	o := &messages.Outcome{Cause: failure(f.GetCause())}
	m.record(a.ID, replicaOf(a.From), o)
	m.reply(a, o)
	if a.From.Instance != m.self.Instance { // if a rank of this decode instance reported the failure, that rank notifies prefill
		m.drop(a.ID, Prefill{Instance: a.From.Instance}, o.Cause, nil)
	}
}

// failure converts a peer's cause into the cause of a local failure. The room cannot complete in this
// engine, so "unknown outcome" becomes "declined". A nil cause also becomes "declined". Long texts are cut.
func failure(c *messages.Cause) *messages.Cause {
	kind := c.GetKind()
	if c == nil || kind == messages.CauseKind_CAUSE_UNKNOWN_OUTCOME {
		kind = messages.CauseKind_CAUSE_DECLINED
	}
	text := cmp.Or(c.GetText(), "the other side gave up the request")
	local := messages.NewCause(kind, text, messages.CutText(c.GetOrigin(), messages.CauseTextMost))
	local.Code = messages.CutText(c.GetCode(), codes.BytesMost)
	return local
}
