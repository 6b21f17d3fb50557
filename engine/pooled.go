package engine

import "time"

// pooled is the kind of an engine that leaves allocation to its node. It owns the pools, and gives their pages to
// the requests in Machine.queue.
type pooled struct {
	m     *Machine
	pools *Pools

	moved       time.Time // when the queue last advanced
	unannounced Claim     // the total claim of the rooms that have no pages on the other side yet
	turns       uint64    // decode: how many requests have received pages
	boundUntil  time.Time // prefill: StalledShare applies until this time, even if no request waits
}

// pooledRequest is the part of a request that only a pooled engine uses.
type pooledRequest struct {
	claim    Claim
	onOpened func(*Opened, error)
	onEnded  func(*Ended)
	queued   time.Duration // how long the request waited for pages, in this engine or at decode
	taken    bool          // the pages in request.at are allocated from the pools
	inShare  bool          // the request counts towards pooled.unannounced
	freed    bool          // the caller no longer touches the pages
	upstream
}

// onPair limits the pools to those of the smallest rank, which a new pairing shows.
func (p *pooled) onPair(peer string, pair Pair) {
	if !pair.Ready {
		return
	}
	fit := p.m.Pairs[peer].Fit
	if p.m.self.Instance == pair.Prefill {
		p.pools.matchSmallest(fit.Prefill(), p.m.self.Rank.DP)
	} else {
		p.pools.matchSmallest(fit.Decode(), p.m.self.Rank.DP)
	}
}

func (p *pooled) settle(q *request) {
	if q.released {
		p.leaveShare(q)
	}
	if q.taken && q.released && q.freed {
		q.taken = false
		p.pools.Give(q.at)
	}
	if q.ended && q.released && !q.taken && p.m.requests[q.id] == q {
		delete(p.m.requests, q.id)
	}
}

func (p *pooled) holding() Holding {
	h := p.m.Hold(p.pools, p.m.queue.Len())
	for _, q := range p.m.requests {
		if q.taken && q.released {
			h.Held++
		}
		if q.inShare && !p.m.prefill {
			h.Unannounced += PagesOf(q.at)
		}
	}
	return h
}

func (p *pooled) sourcePages() int {
	free, total := p.pools.Pages()
	return int(total - free)
}
