package engine

import (
	"slices"
	"time"

	"kvferry/messages"
)

// A prefill instance that does not know a room usually has not got its request yet, so decode waits. But
// some routers contact decode only after prefill has answered. An unknown room then never comes: prefill has
// restarted under the same name, or has long forgotten it. Decode asks, and fails such a room.

// confirm asks prefill about the rooms that it should have opened, until it answers.
func (m *Machine) confirm() {
	var due []*request
	for _, q := range m.requests {
		switch {
		case q.confirmAt.IsZero() || q.ended:
		case m.now.Before(q.confirmAt):
			m.wakeFrom(q.confirmAt)
		default:
			due = append(due, q)
		}
	}
	slices.SortFunc(due, func(a, b *request) int { return compareIDs(a.id, b.id) })
	for _, q := range due {
		q.confirmAt = m.now.Add(confirmAfter)
		if m.wakeBy(q.confirmAt); q.room != nil { // only then are the instance and its DP rank certain
			q.confirming = true
			m.sendToPrefill(q.id, q.from, false, &messages.Inquire{})
		}
	}
}

// onConfirmation handles a prefill engine's answer about a request that has a room.
func (m *Machine) onConfirmation(q *request, from messages.Engine, answer *messages.Inquired) {
	if !q.confirming || from.Instance != q.from.Instance || from.Rank.DP != q.from.DP || !isFirst(from.Rank) {
		return
	}
	q.confirmAt, q.confirming = time.Time{}, false
	if !answer.GetKnown() && !answer.GetWaiting() {
		m.abort(q, m.cause(messages.CauseKind_CAUSE_PEER_LOST,
			"prefill instance %s does not know the room that it opened: it has restarted, or gave the room up long ago", from.Instance))
	}
}
