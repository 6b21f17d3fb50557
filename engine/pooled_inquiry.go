package engine

import (
	"slices"

	"kvferry/messages"
)

// upstream is what a pooled decode engine has learned about a queued request. For the decider, "upstream" means
// prefill. For the other decode ranks (the followers), "upstream" means the decider.
type upstream struct {
	follower  bool              // this rank is not the decider
	announced bool              // the request has pages upstream
	absent    bool              // the upstream engine has not seen the request
	crowded   bool              // the request does not fit in prefill's pool, because rooms without a grant hold too much of the pool
	contacts  []messages.Engine // prefill engines that have the request
	turn      uint64            // the request's position in the order in which the decider gives out pages
	follows   bool              // this rank allocates pages for the request only after the decider has allocated its own pages
	answered  bool              // the decider has answered an inquiry
}

func (p *pooled) onAnswer(q *request, a Arrival, answer *messages.Inquired) {
	switch sibling := a.From.Instance == p.m.self.Instance; {
	case !sibling && a.From.Instance != q.from.Instance:
	case answer.GetFailed() != nil:
		p.m.abort(q, failure(answer.GetFailed()))
	case sibling:
		q.announced, q.turn = q.announced || answer.GetKnown(), max(q.turn, answer.GetTurn())
		q.absent = !answer.GetKnown() && !answer.GetWaiting()
		// After inquiryEvery, stop waiting for a decider that does not have the request. The caller may be
		// waiting for this rank's pages before calling the decider. The decider's first answer never ends
		// the wait. That answer may arrive late after a lost message, and the decider may have received the
		// request in the meantime.
		q.follows = answer.GetWaiting() || p.m.now.Sub(q.since) < inquiryEvery || !q.answered
		q.answered = true
	default:
		if (answer.GetKnown() || answer.GetWaiting()) && !slices.Contains(q.contacts, a.From) {
			q.contacts = append(q.contacts, a.From)
		}
		q.crowded = answer.GetCrowded()
		if isFirst(a.From.Rank) && isFirst(p.m.self.Rank) {
			q.absent = !slices.Contains(q.contacts, a.From)
		}
		q.announced = q.announced || answer.GetKnown() && isFirst(a.From.Rank) && isFirst(p.m.self.Rank)
	}
}

func (p *pooled) queueState() messages.Inquire_Queue {
	after := p.m.config.Limits.StallAfter
	if p.m.queue.Len() == 0 || p.m.now.Sub(p.moved) < after && p.m.now.Sub(p.m.queue.entries[0].value.since) < 2*after {
		return messages.Inquire_MOVING
	}
	switch q := p.next(); {
	case q == nil: // the queue waits for prefill, not for pages
		return messages.Inquire_MOVING
	case p.m.now.Sub(p.moved) < after || p.pools.Within(q.claim, p.unannounced, 100):
		return messages.Inquire_FULL
	}
	return messages.Inquire_BLOCKED
}

func (p *pooled) crowded(length uint64) bool {
	return !p.pools.Within(p.pools.Claim(0, length), p.unannounced, 100)
}
