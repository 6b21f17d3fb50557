package engine

import (
	"cmp"
	"fmt"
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
// requests in a roll, and the first rank of the other side searches those rolls. Decode also asks the prefill instances
// that the request does not name, which needs no roll.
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
	askAt   time.Time
	limit   time.Duration     // decode: how long prefill may take to open the room
	holder  string            // the instance that had the request in its last answer
	against map[string]series // by instance: one that should have the request denies it, or one that should not has it
}

// series is a run of equal answers without a gap.
type series struct{ first, last time.Time }

func (s series) proves(now time.Time) bool {
	return now.Sub(s.last) < rollLasts && s.last.Sub(s.first) >= absentFor
}

func (s *search) count(instance string, now time.Time) {
	run := s.against[instance]
	if now.Sub(run.last) >= rollLasts {
		run.first = now
	}
	if s.against == nil {
		s.against = map[string]series{}
	}
	s.against[instance] = series{run.first, now}
}

func (m *Machine) beginSearch(q *request, concurrent bool, limit time.Duration) {
	if !concurrent || !isFirst(m.self.Rank) {
		return
	}
	if q.search = (&search{askAt: m.now.Add(confirmAfter), limit: limit}); m.searches(q) {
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
		s := q.search
		if s.limit > 0 && s.limit < q.prompt.Limit && m.now.Sub(q.since) >= s.limit {
			m.failUnknown(q, fmt.Sprintf("has been unknown there for %v; the router has sent the request to another prefill server or to none", s.limit))
			continue
		}
		if !m.now.Before(s.askAt) && len(m.out) < limit {
			m.searchFor(q)
		}
		m.wakeFrom(s.askAt)
	}
}

// searchFor asks the instances that may have a request, and from the second time on all. Once one that may have it does, only that
// one is asked, and less often.
func (m *Machine) searchFor(q *request) {
	names, pause := m.mayHave(q), searchEvery
	if slices.Contains(names, q.search.holder) {
		names, pause = []string{q.search.holder}, absentFor
	} else if m.now.Sub(q.since) >= searchEvery {
		names = slices.Sorted(maps.Keys(m.Pairs))
	}
	q.search.askAt = m.now.Add(pause)
	for _, name := range names {
		if p := m.Pairs[name]; p != nil {
			first, _ := p.Member(!m.prefill, kv.Rank{})
			m.Send(q.id, p, first.Engine, &messages.Inquire{})
		}
	}
}

// onSearchAnswer fails a request once every instance that may have it has long denied it, or another one has long had it.
func (m *Machine) onSearchAnswer(a Arrival, answer *messages.Inquired) {
	q, from := m.requests[a.ID], a.From.Instance
	if q == nil || !m.searches(q) || from == m.self.Instance || a.From.Rank != (kv.Rank{}) {
		return
	}
	s, names := q.search, m.mayHave(q)
	has := answer.GetKnown() || answer.GetWaiting() || answer.GetRoll() == messages.Inquired_PRESENT
	switch right := slices.Contains(names, from); {
	case !right && answer.GetUnclaimed() && s.holder == "":
		if s.count(from, m.now); s.against[from].proves(m.now) {
			m.failUnknown(q, fmt.Sprintf("is at instance %s; the router has sent the request to another prefill server than it names", from))
		}
	case right && !has && answer.GetRoll() == messages.Inquired_ABSENT && !m.meeting(q):
		if s.holder == from {
			s.holder, s.askAt = "", m.now
			m.wakeFrom(m.now)
		}
		if s.count(from, m.now); !slices.ContainsFunc(names, func(name string) bool { return !s.against[name].proves(m.now) }) {
			m.failUnknown(q, fmt.Sprintf("has been unknown there for %v; the router has sent the request to another prefill server or to none", absentFor))
		}
	default:
		if delete(s.against, from); right && has {
			s.holder = from
		}
	}
}

// failUnknown fails a request that its search has not found. At decode, evidence continues "the request names X, and".
func (m *Machine) failUnknown(q *request, evidence string) {
	q.search = nil
	if m.prefill {
		m.abort(q, m.cause(messages.CauseKind_CAUSE_PEER_LOST, "decode instance %s has been gone for %v, and no other one has the request",
			m.lastLoss.instance, m.now.Sub(m.lastLoss.at).Round(searchEvery)))
		return
	}
	cause := m.cause(messages.CauseKind_CAUSE_EXPIRED, "the request names %s, and %s, so check the address and bootstrap port that it has for each",
		m.describe(q.from), evidence)
	m.drop(q.id, Prefill{DP: -1}, cause, nil) // another instance may have the request
	m.abort(q, cause)
}
