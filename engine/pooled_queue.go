package engine

import (
	"cmp"
	"fmt"

	"kvferry/messages"
)

// Two full pools can wait for each other: prefill's pool is full of requests that are queued at decode,
// and decode's pool is full of requests that are queued at prefill. To make this deadlock rare, decode
// gives only UnannouncedShare of its pool to unannounced requests. A request is unannounced while it has
// no pages at prefill. Announced requests may overtake unannounced requests and use the rest of the pool.
//
// The ranks of one instance must also serve the same requests, although messages reach the ranks at
// different times. So at decode only the decider chooses among queued requests, and the other ranks
// follow the decider's choice. At prefill a request overtakes earlier requests only if the engine is the
// sole rank.

func (p *pooled) enqueue(q *request) {
	if p.m.queue.Len() == 0 {
		p.moved = p.m.now
	}
	p.m.enqueue(q)
	if !q.inQueue() {
		return
	}
	if p.m.prefill {
		p.m.answerInquiries(q.id)
		return
	}
	mayAsk := p.m.queue.Len() <= inquiriesMost
	p.m.review(q, p.queueState(), mayAsk)
	q.follows = p.m.awaitsDecider(q)
}

// onFound does nothing, because the request still needs pages.
func (p *pooled) onFound(*request, Prefill) {}

// serve gives pages to queued requests for as long as the pools allow.
func (p *pooled) serve() {
	for p.m.queue.Len() > 0 {
		q := p.inTurn(p.next())
		if q == nil || len(p.m.Rooms) >= p.m.config.Limits.Rooms && p.m.Rooms[q.id] == nil {
			return
		}
		if p.m.refuseEnded(q) {
			continue
		}
		if !p.pools.fits(q.claim) {
			return
		}
		q.at, q.taken = p.pools.Take(q.prefix, q.prompt.Length)
		p.moved, q.times.Placed = p.m.now, p.m.now
		q.queued = p.m.now.Sub(q.since)
		if !p.m.prefill {
			p.turns++
			q.turn = p.turns
			p.m.emit(ClearMeta{q.at.MetaRow})
		}
		p.enterShare(q)
		p.m.open(q)
		opened := &Opened{At: q.at}
		p.m.emit(Callback(func() { q.onOpened(opened, nil) }))
	}
}

// next returns the request that gets pages next, or nil. The pools may not have enough free pages for the
// request yet.
func (p *pooled) next() *request {
	head := p.first(func(*request) bool { return true })
	switch {
	case head == nil:
		return nil
	case p.m.prefill:
		return p.nextToSend(head)
	case head.follows:
		return p.first(func(q *request) bool { return q.announced })
	case head.announced || p.withinShare(head):
		return head
	}
	if q := p.first(func(q *request) bool { return q.announced && p.pools.fits(q.claim) }); q != nil {
		return q
	}
	if p.mayExceedShare(head) {
		return head
	}
	// If the head of the queue is larger than UnannouncedShare, the head will never fit in the share, so
	// smaller requests may overtake it. A smaller request may overtake only while prefill has seen neither
	// the smaller request nor the head. Otherwise prefill and decode would serve the two requests in
	// different orders.
	skip := p.large(head) && head.absent && p.m.now.Sub(head.since) >= routerSkew
	return p.first(func(q *request) bool { return q.announced || skip && q.absent && !q.follows && p.withinShare(q) })
}

// inTurn makes a follower serve requests in the decider's order. With different orders, followers could
// wait for each other. inTurn takes the request that p.next returned, or nil. If the decider has
// reported a turn for that request, inTurn returns the queued request with the earliest turn. Otherwise
// inTurn returns its argument.
func (p *pooled) inTurn(choice *request) *request {
	if choice == nil || choice.turn == 0 {
		return choice
	}
	for q := range p.m.queue.Each {
		if q.turn != 0 && q.turn < choice.turn && p.m.Earlier(q.id) == nil {
			choice = q
		}
	}
	return choice
}

// first returns the first queued request that matches, or nil. It skips requests that wait for their
// earlier attempt to end, so that the skipped requests do not delay the rest of the queue.
func (p *pooled) first(match func(*request) bool) *request {
	q, _ := p.m.queue.First(func(q *request) bool { return match(q) && p.m.Earlier(q.id) == nil })
	return q
}

// nextToSend returns the prefill request that gets pages next. A sole rank prefers a granted request,
// because a granted request holds pages at decode. This preference ends once the head of the queue has
// waited for half of its time limit. A stalled head, however, can be overtaken at any time.
func (p *pooled) nextToSend(head *request) *request {
	if p.m.unopened == 0 || !p.m.soleRank() || p.m.now.Sub(head.since) > head.prompt.Limit/2 && p.m.stalledAt(head) == nil {
		return head
	}
	granted := p.first(p.granted)
	if granted != nil && p.m.stalled(granted) { // only some decode ranks have pages for it
		return cmp.Or(p.first(p.receivable), granted)
	}
	return cmp.Or(granted, head)
}

// granted reports whether decode has pages for a request that is queued at prefill.
func (p *pooled) granted(q *request) bool { return p.m.Rooms[q.id] != nil }

// receivable reports whether a request that is queued at prefill has a grant, and is stalled at no decode rank.
func (p *pooled) receivable(q *request) bool { return p.granted(q) && !p.m.stalled(q) }

func (p *pooled) withinShare(q *request) bool {
	return p.pools.Within(q.claim, p.unannounced, p.m.config.Limits.UnannouncedShare)
}

// large reports whether a request alone exceeds UnannouncedShare.
func (p *pooled) large(q *request) bool {
	return !p.pools.Within(q.claim, nil, p.m.config.Limits.UnannouncedShare)
}

// mayExceedShare reports whether the head of the queue gets pages beyond UnannouncedShare. This exception
// exists for callers that wait for pages at decode before they open the room at prefill. The exception
// has three requirements. First, prefill has not seen the head, or is not paired. Second, either the head
// alone exceeds the share, or the whole queue fits in the free pages. Third, the head has waited for
// routerSkew. If prefill's pool is crowded, the head must also have waited for half of its time limit.
func (p *pooled) mayExceedShare(head *request) bool {
	if p.m.now.Sub(head.since) < routerSkew || !head.absent && p.m.Pairs[head.from.Instance] != nil {
		return false
	}
	// A crowded prefill cannot serve the head until other requests leave its pool. Those requests may need
	// this engine's free pages to finish, so the head does not take the pages yet.
	if head.crowded && p.m.now.Sub(head.since) < head.prompt.Limit/2 {
		return false
	}
	var all Claim
	p.m.queue.Each(func(q *request) bool {
		all = all.Add(q.claim)
		return p.pools.fits(all)
	})
	return p.pools.fits(all) || p.large(head)
}

// enterShare is called on both sides when q receives its pages. It adds them to p.unannounced if q has no
// pages on the other side yet. A follower always adds them.
func (p *pooled) enterShare(q *request) {
	if q.reported != messages.Inquire_MOVING {
		p.m.inquire(q, askPrefill, messages.Inquire_MOVING) // prefill must stop treating the request as stalled
	}
	// A follower does not know which requests the decider counts, so the follower counts every request.
	q.inShare = q.follower || !q.announced && !p.granted(q)
	if q.inShare {
		p.unannounced = p.unannounced.Add(q.claim)
	}
}

func (p *pooled) onAnnounced(q *request) { p.leaveShare(q) }

// leaveShare stops counting the request q as unannounced. q may be nil.
func (p *pooled) leaveShare(q *request) {
	if q != nil && q.inShare {
		q.inShare, p.unannounced = false, p.unannounced.Sub(q.claim)
	}
}

func (p *pooled) timedOut(q *request) *messages.Cause {
	return p.m.cause(messages.CauseKind_CAUSE_NO_CAPACITY, "waited %v for the pages of tokens %d to %d: %s", q.prompt.Limit, q.prefix, q.prompt.Length, p.whyNoPages(q))
}

func (p *pooled) waitsFor(q *request) string {
	switch asked := p.m.asked[q.id]; {
	case q.room == nil && p.m.Earlier(q.id) != nil:
		return "an earlier attempt of the room to end"
	case q.room == nil:
		return "pages: " + p.whyNoPages(q)
	case p.m.prefill && !q.computed.IsZero() && len(asked) > 0:
		return fmt.Sprintf("pages at %s, where the request is queued", asked[0].from.Short())
	}
	return ""
}

// whyNoPages explains why a request is still queued.
func (p *pooled) whyNoPages(q *request) string {
	why := p.pools.Free()
	if q.follows && !q.announced {
		why += ", and the first rank has no pages for the request"
	} else if !p.m.prefill && !q.announced && !p.withinShare(q) && p.pools.fits(q.claim) {
		why += ", but they are reserved for rooms that have pages at prefill"
	}
	return why
}
