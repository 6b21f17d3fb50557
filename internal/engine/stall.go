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
	busy := false // a request that is not stalled holds pages, and will free them
	for _, q := range m.requests {
		if m.stalled(q) {
			stalled = append(stalled, q)
			continue
		}
		busy = busy || q.taken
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
	bounded := m.config.Limits.StalledShare < 100 && m.replicas() > 1
	granted := m.first(m.receivable)
	if bounded && len(m.backlogged) < m.replicas() {
		m.enforceShare(stalled)
	}
	if granted != nil {
		m.makeRoom(granted, slices.Clone(stalled), bounded && m.now.Sub(m.moved) >= m.config.Limits.StallAfter, busy)
	}
	if split := m.first(m.granted); split != nil && m.stalled(split) && !busy {
		m.breakSplit(split, stalled)
	}
}

// breakSplit breaks a deadlock in which decode's ranks have given their pages to different requests. The
// argument split is a request in this engine's queue. It has pages at some decode ranks, and is stalled at
// the others. breakSplit may shed only requests that are blocked at a rank where split has pages, because
// only those requests wait for split.
func (m *Machine) breakSplit(split *request, stalled []*request) {
	waitsForSplit := func(i *inquiry) bool {
		splitQueued := slices.ContainsFunc(m.asked[split.id], func(s *inquiry) bool { return s.from == i.from && m.reportsStall(s) })
		return i.queue == messages.Inquire_BLOCKED && m.reportsStall(i) && !splitQueued && replicaOf(i.from) == m.Rooms[split.id].replica
	}
	stalled = slices.DeleteFunc(stalled, func(q *request) bool { return q.ended || !slices.ContainsFunc(m.asked[q.id], waitsForSplit) })
	m.makeRoom(split, stalled, false, false)
}

// enforceShare limits stalled requests to StalledShare while some replica still takes requests. In a
// pooled engine the limit applies only while another request waits for pages, and for reportLasts()
// afterwards. In a naming engine the limit always applies, because the Machine cannot see the engine's
// queue.
func (m *Machine) enforceShare(stalled []*request) {
	granted := m.first(func(q *request) bool { return m.granted(q) && m.forOthers(q) })
	if granted != nil && slices.ContainsFunc(stalled, m.unasked) {
		// Also count a queued request as stalled if it is older than the granted request and decode has
		// not asked for it. It would stall once it was computed.
		for q := range m.queue.Each {
			if q.since.Before(granted.since) && !m.granted(q) && len(m.asked[q.id]) == 0 {
				stalled = append(stalled, q)
			}
		}
	}
	waiter := cmp.Or(granted, m.first(m.forOthers))
	if waiter != nil {
		m.boundUntil = m.now.Add(m.reportLasts())
	}
	if m.naming() || m.now.Before(m.boundUntil) {
		m.keepOldest(stalled, m.config.Limits.StalledShare, waiter)
	}
}

// forOthers reports whether a queued request may be for a replica that is not backlogged. For a request
// without a grant, forOthers returns true only after the request has waited for routerSkew, because an
// inquiry from a backlogged replica may still be on the way. Before boundUntil this delay does not apply.
func (m *Machine) forOthers(q *request) bool {
	if slices.ContainsFunc(m.asked[q.id], func(i *inquiry) bool { return !m.backlogged[replicaOf(i.from)].IsZero() }) {
		return false
	}
	if r := m.Rooms[q.id]; r != nil {
		return m.backlogged[r.replica].IsZero()
	}
	return m.now.Sub(q.since) >= routerSkew || m.now.Before(m.boundUntil)
}

// makeRoom sheds just enough stalled requests to let waiter get pages. The argument waiter is a queued
// request that has a grant.
//
// If bounded is set, makeRoom sheds two kinds of requests: requests that are stalled at a replica other
// than the waiter's replica, and requests that no decode engine has asked for.
//
// If busy is false, no other request in this engine will free a page, so makeRoom also sheds deadlocked
// requests. A deadlocked request is queued at decode, waiting for decode pages that granted requests
// hold.
func (m *Machine) makeRoom(waiter *request, stalled []*request, bounded, busy bool) {
	granter := m.Rooms[waiter.id].replica
	stalled = slices.DeleteFunc(stalled, func(q *request) bool {
		at := m.stalledAt(q)
		inTheWay := q.taken || !m.soleRank() && !q.since.After(waiter.since)
		elsewhere := bounded && (at == nil || replicaOf(at.from) != granter)
		deadlocked := !busy && at != nil && at.queue == messages.Inquire_BLOCKED
		return !inTheWay || !elsewhere && !deadlocked
	})
	m.keepOldest(stalled, 100, waiter)
}

// keepOldest fails stalled requests until the remaining stalled requests fit in a percentage of the
// pools. If waiter is not nil, the remaining requests must also leave space for waiter. The first
// request that keepOldest keeps may be larger than the percentage.
func (m *Machine) keepOldest(stalled []*request, percent int, waiter *request) {
	var kept Claim
	counted := map[[2]uint64]bool{} // the space and number of each page that is kept
	for _, q := range stalled {
		claim, pages := m.weigh(q, counted)
		with := kept.Add(claim)
		if (kept == nil || m.pools.Within(with, nil, percent)) && (waiter == nil || m.pools.Within(waiter.claim, with, 100)) {
			kept = with
			maps.Copy(counted, pages)
			continue
		}
		why := "no decode engine has asked for the request"
		if at := m.stalledAt(q); at != nil {
			why = "decode engine " + at.from.String() + " has had no pages for its queued requests"
		}
		m.abort(q, m.cause(messages.CauseKind_CAUSE_NO_CAPACITY,
			"no capacity: %s for at least %v, and prefill needs this request's pages for others", why, m.config.Limits.StallAfter))
	}
}

// weigh returns the claim and the pages of a request, without the pages in counted. Requests of a naming
// engine may share pages, for example the pages of a system prompt.
func (m *Machine) weigh(q *request, counted map[[2]uint64]bool) (Claim, map[[2]uint64]bool) {
	if !m.naming() {
		return q.claim, nil
	}
	c, pages := slices.Clone(q.claim), map[[2]uint64]bool{}
	clear(c[:len(m.pages.pools)])
	for _, t := range q.at.Tables {
		space := m.pages.space(t.ID())
		for _, page := range t.Pages {
			if key := [2]uint64{uint64(space), uint64(page)}; !counted[key] {
				pages[key] = true
				c[space]++
			}
		}
	}
	return c, pages
}
