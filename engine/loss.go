package engine

import (
	"cmp"

	"kvferry/messages"
	"kvferry/messages/codes"
	"kvferry/pairing"
)

// The Router passes a loss to the rooms whose pairing lists the lost engine. This file passes it to the other requests of a
// naming engine: those that look for their prefill, and those whose room waits for its pair. Those of a pooled engine wait for a
// replacement, unless it is the network that has failed.

// endsUnpaired reports whether the cause of a loss ends requests that have no pairing. The cause may be nil.
func (m *Machine) endsUnpaired(loss *messages.Cause) bool {
	return m.naming() || loss.GetCode() == codes.Outage
}

// unpairedRequests returns the waiting requests that have no pairing, if a loss ends such requests.
func (m *Machine) unpairedRequests(loss *messages.Cause) (all []*request) {
	for _, id := range sortedIDs(m.requests) {
		if q := m.requests[id]; m.endsUnpaired(loss) && q.unpaired() && !q.ended && !q.judged {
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
	for _, q := range m.unpairedRequests(ev.Cause) {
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
	for _, q := range m.unpairedRequests(cause) {
		switch {
		case m.prefills.named(q.from) == instance, m.aliased(q.from) == instance && !q.meets():
			q.from.Instance = instance // only this instance needs the drop
			m.condemn(q, cause)
		case m.meant(q.from) == "" && !q.meets():
			m.beginMeeting(q)
		}
	}
}

// whyGone returns the cause for a prefill instance whose last engine has just been lost.
func (m *Machine) whyGone(instance string) *messages.Cause {
	if lost := m.lost[instance]; len(lost) > 0 && lost[0].Cause.GetCode() == codes.Outage {
		return lost[0].Cause
	}
	return m.cause(messages.CauseKind_CAUSE_PEER_LOST, "prefill instance %s is gone", instance)
}

// meant returns the instance that a request names, or that was last behind its address. It returns "" if there is none.
func (m *Machine) meant(from Prefill) string { return cmp.Or(m.prefills.named(from), m.aliased(from)) }
