package hostbench

import (
	"context"
	"fmt"
	"slices"
	"time"

	"kvferry/engine"
)

// enqueue adds a request that prefill never computes, and waits until its senders have their grants.
func (p *Pair) enqueue(ctx context.Context) error {
	q := p.newRequest()
	grants := make(chan error, len(q.senders))
	for _, r := range q.senders {
		r.grants.Store(q.handle(), grants)
	}
	p.open(q, p.decode.queuedPrompt(len(p.queue)), queueLimit)
	p.queue = append(p.queue, q)
	return await(ctx, grants, len(q.senders))
}

// checkQueue returns an error if a queued request has ended.
func (p *Pair) checkQueue() error {
	for _, q := range p.queue {
		select {
		case err := <-q.ends:
			return fmt.Errorf("request %d has left the queue: %w", q.room, err)
		default:
		}
	}
	return nil
}

// abortQueue ends the queued requests one by one. A closing node would need more than closeLimit for thousands.
func (p *Pair) abortQueue() {
	for _, q := range p.queue {
		all := slices.Concat(q.senders, q.receivers)
		for _, r := range all {
			r.engine.Send(engine.Abort{Handle: q.handle(), Reason: "the benchmark has ended"})
		}
		for range all {
			select {
			case <-q.ends:
			case <-time.After(closeLimit):
				return
			}
		}
	}
}
