package engine

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing"
)

// A concurrent request is one that its router has sent to both sides at once. It cannot succeed if the other half went
// to a lost server, or to another server than the request names. But a room that the other engine does not know proves
// nothing: the request may still wait in front of that engine, for example for its media. So a server lists all its
// requests in a roll, and the first rank of the other side searches those rolls.
//
// Prefill searches only after a loss. A router may hold decode's half back until a decode server has space.

// roll is the latest Roll of this engine.
type roll struct {
	rooms []uint64 // ascending
	at    time.Time
}

func (r roll) says(now time.Time, room uint64) messages.Inquired_Roll {
	if r.at.IsZero() || now.Sub(r.at) >= rollLasts {
		return messages.Inquired_SILENT
	}
	if _, listed := slices.BinarySearch(r.rooms, room); listed {
		return messages.Inquired_PRESENT
	}
	return messages.Inquired_ABSENT
}

// loss is the end of a pair with a decode instance.
type loss struct {
	instance string
	at       time.Time
}

// search is what the other side has said about a concurrent request.
type search struct {
	askAt  time.Time
	holder string             // the instance that had the request in its last answer
	absent map[string]absence // by instance
}

// absence is an unbroken series of answers that an instance does not have a request.
type absence struct{ first, last time.Time }

func (m *Machine) beginSearch(q *request, concurrent bool) {
	if !concurrent || !isFirst(m.self.Rank) {
		return
	}
	if q.search = (&search{askAt: m.now.Add(confirmAfter)}); m.searches(q) {
		m.wakeBy(q.search.askAt)
	}
}

func (m *Machine) noteLoss(ev *pairing.PairDown) {
	if m.prefill && m.naming() && ev.Prefill == m.self.Instance {
		m.lastLoss = loss{ev.Decode, m.now}
		if slices.ContainsFunc(slices.Collect(maps.Values(m.requests)), m.searches) {
			m.wakeFrom(m.now)
		}
	}
}

// searches reports whether the other side has yet to show that it has a request, and may not have it.
func (m *Machine) searches(q *request) bool {
	switch {
	case q.search == nil || q.ended:
		return false
	case m.prefill:
		return q.room.Peer == "" && !m.lastLoss.at.IsZero() && m.now.Sub(m.lastLoss.at) < lossLasts
	}
	return q.room == nil || !q.room.met
}

// mayHave returns the instances that could have a request and serve it.
func (m *Machine) mayHave(q *request) []string {
	if m.prefill {
		return slices.Sorted(maps.Keys(m.Pairs))
	}
	return slices.DeleteFunc(m.candidates(q.from), func(name string) bool { return m.Unfit[name] != nil })
}

// searchAll sends the inquiries that are due, the most overdue first.
func (m *Machine) searchAll() {
	var all []*request
	for _, q := range m.requests {
		if m.searches(q) {
			all = append(all, q)
		}
	}
	slices.SortFunc(all, func(a, b *request) int {
		return cmp.Or(a.search.askAt.Compare(b.search.askAt), compareIDs(a.id, b.id))
	})
	limit := len(m.out) + inquiriesMost
	for _, q := range all {
		if !m.now.Before(q.search.askAt) && len(m.out) < limit {
			m.searchFor(q)
		}
		m.wakeFrom(q.search.askAt)
	}
}

// searchFor asks the instances that may have a request. Once one has it, only that one is asked, and less often.
func (m *Machine) searchFor(q *request) {
	names, pause := m.mayHave(q), searchEvery
	if slices.Contains(names, q.search.holder) {
		names, pause = []string{q.search.holder}, absentFor
	}
	q.search.askAt = m.now.Add(pause)
	for _, name := range names {
		if p := m.Pairs[name]; p != nil {
			first, _ := p.Member(!m.prefill, kv.Rank{})
			m.Send(q.id, p, first.Engine, &messages.Inquire{})
		}
	}
}

// onSearchAnswer fails a request once every instance that may have it has long denied it.
func (m *Machine) onSearchAnswer(a Arrival, answer *messages.Inquired) {
	q, from := m.requests[a.ID], a.From.Instance
	if q == nil || !m.searches(q) || from == m.self.Instance || a.From.Rank != (kv.Rank{}) {
		return
	}
	s := q.search
	if has := answer.GetKnown() || answer.GetWaiting() || answer.GetRoll() == messages.Inquired_PRESENT; has || answer.GetRoll() != messages.Inquired_ABSENT {
		if delete(s.absent, from); has {
			s.holder = from
		}
		return
	}
	if s.holder == from {
		s.holder, s.askAt = "", m.now
		m.wakeFrom(m.now)
	}
	if s.absent == nil {
		s.absent = map[string]absence{}
	}
	if was := s.absent[from]; m.now.Sub(was.last) < rollLasts {
		s.absent[from] = absence{was.first, m.now}
	} else {
		s.absent[from] = absence{m.now, m.now}
	}
	unproven := func(name string) bool {
		at := s.absent[name]
		return m.now.Sub(at.last) >= rollLasts || at.last.Sub(at.first) < absentFor
	}
	if names := m.mayHave(q); len(names) > 0 && !slices.ContainsFunc(names, unproven) {
		m.failUnknown(q)
	}
}

func (m *Machine) failUnknown(q *request) {
	q.search = nil
	if m.prefill {
		m.abort(q, m.cause(messages.CauseKind_CAUSE_PEER_LOST, "decode instance %s was lost %v ago, and no other one has the request",
			m.lastLoss.instance, m.now.Sub(m.lastLoss.at).Round(time.Second)))
		return
	}
	cause := m.cause(messages.CauseKind_CAUSE_EXPIRED, "the request names %s, and has been unknown there for %v; "+
		"the router has sent the request to another prefill server or to none, so check the address and bootstrap port that it has for each",
		m.describe(q.from), absentFor)
	m.drop(q.id, Prefill{DP: -1}, cause, nil) // another instance may have the request
	m.abort(q, cause)
}
