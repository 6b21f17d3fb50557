package engine

import (
	"cmp"
	"slices"

	"kvferry/messages"
)

// shed enforces StalledShare, and then frees pages for a queued request that has a grant. stall.go defines stalled requests.
func (p *pooled) shed(stalled []*request) {
	busy := p.busy()
	granted := p.first(p.receivable)
	if p.m.shareApplies() {
		p.enforceShare(stalled)
	}
	if granted != nil {
		bounded := p.m.bounded() && p.m.now.Sub(p.moved) >= p.m.config.Limits.StallAfter
		p.makeRoom(granted, slices.Clone(stalled), bounded, busy)
	}
	if split := p.first(p.granted); split != nil && p.m.stalled(split) && !busy {
		p.breakSplit(split, stalled)
	}
}

// busy reports whether a request that is not stalled holds pages, and so will free them.
func (p *pooled) busy() bool {
	for _, q := range p.m.requests {
		if q.taken && !p.m.stalled(q) {
			return true
		}
	}
	return false
}

// breakSplit breaks a deadlock in which decode's ranks have given their pages to different requests. The
// argument split is a request in this engine's queue. It has pages at some decode ranks, and is stalled at
// the others. breakSplit may shed only requests that are blocked at a rank where split has pages, because
// only those requests wait for split.
func (p *pooled) breakSplit(split *request, stalled []*request) {
	waitsForSplit := func(i *inquiry) bool {
		splitQueued := slices.ContainsFunc(p.m.asked[split.id], func(s *inquiry) bool { return s.from == i.from && p.m.reportsStall(s) })
		return i.queue == messages.Inquire_BLOCKED && p.m.reportsStall(i) && !splitQueued && replicaOf(i.from) == p.m.Rooms[split.id].replica
	}
	stalled = slices.DeleteFunc(stalled, func(q *request) bool { return q.ended || !slices.ContainsFunc(p.m.asked[q.id], waitsForSplit) })
	p.makeRoom(split, stalled, false, false)
}

// enforceShare limits stalled requests to StalledShare while some replica still takes requests. The limit
// applies while another request waits for pages. For reportLasts() afterwards, it applies only to the requests
// that decode reports as stalled. The others may only be late.
func (p *pooled) enforceShare(stalled []*request) {
	granted := p.first(func(q *request) bool { return p.granted(q) && p.forOthers(q) })
	if granted != nil && slices.ContainsFunc(stalled, p.m.unasked) {
		// Also count a queued request as stalled if it is older than the granted request and decode has
		// not asked for it. It would stall once it was computed.
		for q := range p.m.queue.Each {
			if q.since.Before(granted.since) && !p.granted(q) && len(p.m.asked[q.id]) == 0 {
				stalled = append(stalled, q)
			}
		}
	}
	waiter := cmp.Or(granted, p.first(p.forOthers))
	if waiter != nil {
		p.boundUntil = p.m.now.Add(p.m.reportLasts())
	} else {
		stalled = slices.DeleteFunc(slices.Clone(stalled), p.m.unasked)
	}
	if p.m.now.Before(p.boundUntil) {
		p.keepOldest(stalled, p.m.config.Limits.StalledShare, waiter)
	}
}

// forOthers reports whether a queued request may be for a replica that is not backlogged. For a request
// without a grant, forOthers returns true only after the request has waited for routerSkew, because an
// inquiry from a backlogged replica may still be on the way. Before boundUntil this delay does not apply.
func (p *pooled) forOthers(q *request) bool {
	if slices.ContainsFunc(p.m.asked[q.id], func(i *inquiry) bool { return !p.m.backlogged[replicaOf(i.from)].IsZero() }) {
		return false
	}
	if r := p.m.Rooms[q.id]; r != nil {
		return p.m.backlogged[r.replica].IsZero()
	}
	return p.m.now.Sub(q.since) >= routerSkew || p.m.now.Before(p.boundUntil)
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
func (p *pooled) makeRoom(waiter *request, stalled []*request, bounded, busy bool) {
	granter := p.m.Rooms[waiter.id].replica
	stalled = slices.DeleteFunc(stalled, func(q *request) bool {
		at := p.m.stalledAt(q)
		inTheWay := q.taken || !p.m.soleRank() && !q.since.After(waiter.since)
		elsewhere := bounded && (at == nil || replicaOf(at.from) != granter)
		deadlocked := !busy && at != nil && at.queue == messages.Inquire_BLOCKED
		return !inTheWay || !elsewhere && !deadlocked
	})
	p.keepOldest(stalled, 100, waiter)
}

// keepOldest fails stalled requests until the remaining stalled requests fit in a percentage of the
// pools. If waiter is not nil, the remaining requests must also leave space for waiter. The first
// request that keepOldest keeps may be larger than the percentage.
func (p *pooled) keepOldest(stalled []*request, percent int, waiter *request) {
	var kept Claim
	for _, q := range stalled {
		with := kept.Add(q.claim)
		if (kept == nil || p.pools.Within(with, nil, percent)) && (waiter == nil || p.pools.Within(waiter.claim, with, 100)) {
			kept = with
			continue
		}
		p.m.failStalled(q)
	}
}
