package engine

import (
	"cmp"

	"kvferry/messages"
	"kvferry/pairing"
)

// The Router passes a loss to the rooms whose pairing lists the lost engine. This file passes it to the other requests of a
// naming engine: those that look for their prefill, and those whose room waits for its pair.

// unpairedRequests returns the waiting requests of a naming engine that have no pairing.
func (m *Machine) unpairedRequests() (all []*request) {
	for _, id := range sortedIDs(m.requests) {
		if q := m.requests[id]; m.naming() && q.unpaired() && !q.ended && !q.judged {
			all = append(all, q)
		}
	}
	return all
}

// condemn aborts a request, which then gets no further verdict.
func (m *Machine) condemn(q *request, cause *messages.Cause) {
	q.judged = true
	m.abort(q, cause)
}

func (q *request) unpaired() bool { return q.room == nil || q.room.Pairing == nil }

// onRankLost fails the requests of the lost engine's DP group, whose ranks compute together.
func (m *Machine) onRankLost(ev *pairing.EngineLost) {
	if ev.Engine == m.self || replicaOf(ev.Engine) != replicaOf(m.self) {
		return
	}
	for _, q := range m.unpairedRequests() {
		m.condemn(q, ev.Cause)
	}
}

// onParted notes that the pair with a prefill instance has ended.
func (m *Machine) onParted(ev *pairing.PairDown) {
	if ev.Decode != m.self.Instance {
		return
	}
	if len(m.parted) >= servedMost {
		clear(m.parted)
	}
	m.parted[ev.Prefill] = ev.Cause
	m.onPrefillLost(ev.Prefill, ev.Cause)
}

// onPrefillLost fails the requests that name an instance. An alias may stem from a misrouted request, so it does not count while
// a contact may reveal another instance. A request whose instance is not known may have meant this one, so its server is contacted again.
func (m *Machine) onPrefillLost(instance string, cause *messages.Cause) {
	for _, q := range m.unpairedRequests() {
		switch {
		case m.prefills.named(q.from) == instance, m.aliased(q.from) == instance && !q.meets():
			q.from.Instance = instance // only this instance needs the drop
			m.condemn(q, cause)
		case m.meant(q.from) == "" && !q.meets():
			m.beginMeeting(q)
		}
	}
}

// meant returns the instance that a request names, or that was last behind its address. It returns "" if there is none.
func (m *Machine) meant(from Prefill) string { return cmp.Or(m.prefills.named(from), m.aliased(from)) }
