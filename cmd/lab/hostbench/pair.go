package hostbench

import (
	"cmp"
	"context"
	"errors"
	"runtime/pprof"
	"sync"
	"sync/atomic"
	"time"

	"kvferry/engine"
	"kvferry/internal/kernel"
	"kvferry/internal/nullcard"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// The names of the nodes and their instances. They also label the samples of the profile.
const prefill, decode = "prefill", "decode"

// Pair is the prefill host and the decode host of a Case.
type Pair struct {
	of              Case
	prefill, decode host
	ring            *rdma.Memory // all rings map its file, to save memory
	skipped         func() (requests, bytes uint64)
	rooms           atomic.Uint64
	queue           []request
}

// useCards switches the process to the cards, and returns their counters.
var useCards = sync.OnceValue(func() func() (requests, bytes uint64) { return nullcard.Use() })

// Start starts both hosts, and fills the queue. Afterwards the process cannot use real RDMA cards.
func Start(ctx context.Context, c Case) (*Pair, error) {
	if !kernel.IsLinux {
		return nil, kernel.ErrNotLinux
	}
	if nullcard.Use == nil {
		return nil, errors.New("this binary was built without cgo, so it has no RDMA: install a wheel, or build with a C compiler and CGO_ENABLED=1")
	}
	ring, err := rdma.NewMemory("ring", slots*slotBytes)
	if err != nil {
		return nil, err
	}
	p := &Pair{of: c, ring: ring, skipped: useCards()}
	p.prefill = host{pair: p, name: prefill, role: messages.Role_ROLE_PREFILL}
	p.decode = host{pair: p, name: decode, role: messages.Role_ROLE_DECODE}
	if err := p.start(ctx); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

func (p *Pair) start(ctx context.Context) error {
	defer pprof.SetGoroutineLabels(ctx)
	if err := p.prefill.start(ctx, p.of.Prefill); err != nil {
		return err
	}
	if err := p.decode.start(ctx, p.of.Decode, p.prefill.node.GossipAddress()); err != nil {
		return err
	}
	for range ranks { // the room's number chooses the DP ranks, and may choose the writers
		if err := p.move(ctx, 0, warmTokens); err != nil {
			return err
		}
	}
	for range p.of.Queued {
		if err := p.enqueue(ctx); err != nil {
			return err
		}
	}
	return nil
}

// request is a room and its ranks.
type request struct {
	room               uint64
	senders, receivers []*rank
	ends               chan error // gets the result of each rank
}

func (q request) handle() engine.Handle { return engine.Handle(q.room) }

// newRequest returns the next room. The DP ranks take turns.
func (p *Pair) newRequest() request {
	room := p.rooms.Add(1)
	return request{room: room, senders: p.prefill.ranksFor(room), receivers: p.decode.ranksFor(room), ends: make(chan error, 2*ranks)}
}

// open gives a request to both sides. It leaves the goroutine with prefill's label.
func (p *Pair) open(q request, target prompt, limit time.Duration) {
	pprof.SetGoroutineLabels(p.decode.labels)
	for _, r := range q.receivers {
		r.ends.Store(q.handle(), q.ends)
		r.engine.Send(engine.Receive{
			Handle: q.handle(), Room: q.room, Prefill: engine.Prefill{Instance: prefill, DP: q.senders[0].dp},
			Length: target.length, Pages: target.tables(r.pools, 0, target.length), Slot: target.slot, Limit: limit,
		})
	}
	pprof.SetGoroutineLabels(p.prefill.labels)
	for _, r := range q.senders {
		r.ends.Store(q.handle(), q.ends)
		r.engine.Send(engine.Open{Handle: q.handle(), Room: q.room, Length: target.length, Limit: limit})
	}
}

// move moves one prompt, in the pages of a client.
func (p *Pair) move(ctx context.Context, client int, length uint64) error {
	q := p.newRequest()
	p.open(q, p.decode.promptOf(client, length), roomLimit)
	source := p.prefill.promptOf(client, length)
	chunk := cmp.Or(uint64(p.of.Chunk), length)
	for from := uint64(0); from < length; from += chunk {
		to := min(from+chunk, length)
		for _, r := range q.senders {
			r.engine.Send(engine.Chunk{Handle: q.handle(), Tokens: to, Pages: source.tables(r.pools, from, to), Slot: source.slot, Last: to == length})
		}
	}
	return await(ctx, q.ends, len(q.senders)+len(q.receivers))
}

// await waits for n results, or for the first error.
func await(ctx context.Context, results <-chan error, n int) error {
	for range n {
		select {
		case err := <-results:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// Close stops both hosts.
func (p *Pair) Close() error {
	p.abortQueue()
	return errors.Join(p.decode.close(), p.prefill.close(), p.ring.Close())
}
