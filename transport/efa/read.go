package efa

import (
	"context"
	"fmt"
	"slices"
	"time"

	"kvferry/transport/reads"
)

// batch is one local card's part of a read.
type batch struct {
	card    *card
	queue   queue     // nil until it is taken
	waiting []request // not yet posted
	open    int       // posted, and not known to have succeeded
}

func (p *peer) Read(ctx context.Context, keys []byte, into reads.Region, spans []reads.Span) error {
	from, err := parseKeys(keys, len(p.remotes))
	if err != nil {
		return fmt.Errorf("the peer's keys: %w", err)
	}
	to := into.(*region)
	for _, s := range spans {
		if !within(s.From, s.Bytes, from.Bytes) || !within(s.To, s.Bytes, to.bytes) {
			return fmt.Errorf("a span has %d bytes from offset %d to offset %d, want it within regions of %d and %d bytes",
				s.Bytes, s.From, s.To, from.Bytes, to.bytes)
		}
	}
	s := spread{fromCards: len(from.cards), toCards: len(to.cards), turn: to.turn.Add(1), pieceBytesMost: p.owner.readBytesMost}
	return p.read(ctx, from, to, s.cut(spans))
}

func (p *peer) read(ctx context.Context, from keys, to *region, pieces []piece) error {
	p.inUse.RLock()
	defer p.inUse.RUnlock()
	to.inUse.RLock()
	defer to.inUse.RUnlock()
	if p.closed || to.closed {
		return errClosed
	}
	batches, err := p.batches(from, to, pieces)
	if err != nil {
		return err
	}
	err = p.takeQueues(ctx, batches)
	if err == nil {
		err = carry(ctx, batches)
	}
	if stuck := p.releaseQueues(batches); stuck != nil {
		to.stuck.Store(true)
		return fmt.Errorf("%w, and %w: %w", err, reads.ErrStuck, stuck)
	}
	return err
}

// batches returns the requests for the pieces, in the order of their local cards.
func (p *peer) batches(from keys, to *region, pieces []piece) ([]*batch, error) {
	batches := make([]*batch, len(to.cards))
	for i, x := range to.cards {
		batches[i] = &batch{card: x}
	}
	for _, x := range pieces {
		b := batches[x.toCard]
		source := from.cards[x.fromCard]
		h := p.remotes[source.Card].handles[b.card.index].Load()
		if h == nil {
			return nil, fmt.Errorf("%s has no address handle for the peer's NIC %d", b.card.Name, source.Card)
		}
		b.waiting = append(b.waiting, request{
			handle: h, responder: uint32(p.greeting.cards[source.Card].Responder),
			from: from.Address + x.From, fromKey: source.Key,
			to: to.address + x.To, toKey: to.registrations[x.toCard].localKey,
			bytes: uint32(x.Bytes),
		})
	}
	return slices.DeleteFunc(batches, func(b *batch) bool { return len(b.waiting) == 0 }), nil
}

// takeQueues gives each batch a queue pair. All reads take them in the order of the cards, so they cannot deadlock.
func (p *peer) takeQueues(ctx context.Context, batches []*batch) (err error) {
	for _, b := range batches {
		select {
		case p.taken[b.card.index] <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		b.queue, err = b.card.take(ctx)
		if err != nil {
			<-p.taken[b.card.index]
			return err
		}
	}
	return nil
}

// releaseQueues returns the queue pairs to their pools, but destroys those with open or failed requests.
func (p *peer) releaseQueues(batches []*batch) error {
	var unfinished []*batch
	for _, b := range batches {
		switch {
		case b.queue == nil:
		case b.open == 0:
			b.card.put(b.queue)
			<-p.taken[b.card.index]
		default:
			unfinished = append(unfinished, b)
		}
	}
	return inParallel(unfinished, func(_ int, b *batch) error {
		err := b.card.discard(b.queue)
		<-p.taken[b.card.index]
		return err
	})
}

// unanswered is the error of requests that a card has been given.
type unanswered struct{ error }

func (u unanswered) Unwrap() error { return u.error }

// carry posts and polls until all requests have succeeded, one has failed, or ctx ends.
func carry(ctx context.Context, batches []*batch) error {
	var pauses timer
	defer pauses.close()
	progress := time.Now()
	for {
		ended := ctx.Err() // before the poll: a process that was stopped finds its reads complete
		var open []*batch
		for _, b := range batches {
			completed, err := b.advance()
			if err != nil {
				return unanswered{err}
			}
			if completed > 0 {
				progress = time.Now()
			}
			if b.open > 0 {
				open = append(open, b)
			}
		}
		if len(open) == 0 {
			return nil
		}
		if ended != nil {
			return unanswered{fmt.Errorf("%d of %d NICs get no answer, among them %s: %w", len(open), len(batches), open[0].card.Name, ended)}
		}
		pauses.waitToPoll(pauseAfter(time.Since(progress)))
	}
}

// advance takes the completions, and fills the queue pair again.
func (b *batch) advance() (completed int, err error) {
	if b.open > 0 {
		completed, err = b.queue.poll()
		b.open -= completed
	}
	n := min(len(b.waiting), queueDepth-b.open)
	if err != nil || n == 0 {
		return completed, err
	}
	b.open += n
	err = b.queue.post(b.waiting[:n])
	b.waiting = b.waiting[n:]
	return completed, err
}
