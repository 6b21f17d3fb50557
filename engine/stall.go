package engine

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"kvferry/messages"
)

// A request is stalled at prefill if decode does not take it; see Limits.StallAfter. Stalled requests are
// ordinary backpressure and keep waiting. Prefill sheds stalled requests, newest first, in only two
// cases. In the first case, they block requests for another decode replica. In the second case, they are
// part of a deadlock. In a naming engine, requests wait for pages in the engine's own scheduler, where the
// Machine cannot see them. So a naming engine sheds nothing by default. If its StalledShare is set, it assumes
// that stalled requests beyond that share block other requests, while several replicas are paired and one of
// them takes requests.

// replica is one DP group of a decode instance. Each replica has its own pools.
type replica struct {
	instance string
	dp       int
}

func replicaOf(e messages.Engine) replica { return replica{e.Instance, e.Rank.DP} }

// replicas returns the number of paired decode replicas.
func (m *Machine) replicas() (n int) {
	for _, p := range m.Pairs {
		n += p.Fit.Decode().DP
	}
	return n
}

// reportLasts returns how long the report of a full queue is trusted. Decode repeats the report before
// this time has passed.
func (m *Machine) reportLasts() time.Duration { return m.config.Limits.StallAfter + inquirySlow }

// noteBacklog marks the replica of a decode engine as backlogged. The argument late is how long a
// computed request waited for the replica's last grant, or 0. The next grant may have the same delay, so
// the mark lasts for reportLasts() + late.
func (m *Machine) noteBacklog(e messages.Engine, late time.Duration) {
	m.backlogged[replicaOf(e)] = m.now.Add(late + m.reportLasts())
}

// backlogBeside reports whether any replica is backlogged, apart from the replica of the decode engine e.
func (m *Machine) backlogBeside(e messages.Engine) bool {
	for r, until := range m.backlogged {
		if r != replicaOf(e) && m.now.Before(until) {
			return true
		}
	}
	return false
}

// reportsStall reports whether an inquiry has not expired, and says that its request waits in a full or
// blocked queue. An expected request stalls only while the engine says that it lacks pages.
func (m *Machine) reportsStall(i *inquiry) bool {
	return i.queue != messages.Inquire_MOVING && (!i.expected || m.starved.Full) && m.now.Sub(i.at) < m.reportLasts()
}

// stalledAt returns an inquiry that reports q as stalled, or nil. It prefers the report of a blocked queue.
func (m *Machine) stalledAt(q *request) (worst *inquiry) {
	for _, i := range m.asked[q.id] {
		if m.reportsStall(i) && (worst == nil || i.queue > worst.queue) {
			worst = i
		}
	}
	return worst
}

// unasked reports whether q is a computed request that no decode engine asks for or expects.
func (m *Machine) unasked(q *request) bool {
	stands := func(i *inquiry) bool { return !i.expected || m.now.Before(i.at.Add(leaseLeast)) }
	return !q.computed.IsZero() && q.room.Peer == "" && !slices.ContainsFunc(m.asked[q.id], stands)
}

func (m *Machine) stalled(q *request) bool {
	if q.ended || m.stalledAt(q) != nil {
		return !q.ended
	}
	// The request may only be late at decode. An engine that gives a starved lease says when it needs the pages.
	return m.unasked(q) && m.now.Sub(q.computed) >= m.config.Limits.StallAfter && (m.starved.Full || q.starvedLease == 0)
}

// shed fails the stalled requests that block other requests.
func (m *Machine) shed() {
	maps.DeleteFunc(m.backlogged, func(r replica, until time.Time) bool { return !m.now.Before(until) || m.Pairs[r.instance] == nil })
	var stalled []*request
	for _, q := range m.requests {
		if m.stalled(q) {
			stalled = append(stalled, q)
			continue
		}
		if at := q.computed.Add(m.config.Limits.StallAfter); m.unasked(q) && !q.ended && m.now.Before(at) {
			m.wakeFrom(at)
		}
		for _, i := range m.asked[q.id] {
			if end := i.at.Add(leaseLeast); i.expected && m.now.Before(end) { // decode does not say when it stops expecting
				m.wakeFrom(end)
			}
		}
	}
	if len(stalled) == 0 {
		return
	}
	slices.SortFunc(stalled, func(a, b *request) int { return cmp.Or(a.since.Compare(b.since), compareIDs(a.id, b.id)) })
	m.wakeFrom(m.now.Add(inquiryEvery))
	m.kind.shed(stalled)
}

// bounded reports whether StalledShare is set and several replicas are paired.
func (m *Machine) bounded() bool { return m.config.Limits.StalledShare < 100 && m.replicas() > 1 }

// shareApplies reports whether stalled requests are bounded, and some replica still takes requests.
func (m *Machine) shareApplies() bool { return m.bounded() && len(m.backlogged) < m.replicas() }

// failStalled fails a stalled request whose pages other requests need.
func (m *Machine) failStalled(q *request) {
	why := "no decode engine has asked for the request"
	if at := m.stalledAt(q); at != nil {
		why = "decode engine " + at.from.String() + " has had no pages for its queued requests"
	}
	m.abort(q, m.cause(messages.CauseKind_CAUSE_NO_CAPACITY,
		"no capacity: %s for at least %v, and prefill needs this request's pages for others", why, m.config.Limits.StallAfter))
}
