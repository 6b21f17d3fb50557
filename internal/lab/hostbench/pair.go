package hostbench

import (
	"cmp"
	"context"
	"errors"
	"runtime/pprof"
	"sync"
	"sync/atomic"

	"kvferry/internal/base/nullcard"
	"kvferry/internal/engine"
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
}

// useCards switches the process to the cards, and returns their counters.
var useCards = sync.OnceValue(func() func() (requests, bytes uint64) { return nullcard.Use() })

// Start starts both hosts. Afterwards the process cannot use real RDMA cards.
func Start(ctx context.Context, c Case) (*Pair, error) {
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
		if err := p.request(ctx, 0, warmTokens); err != nil {
			return err
		}
	}
	return nil
}

// request moves one prompt, in the pages of a client. The DP ranks take turns.
func (p *Pair) request(ctx context.Context, client int, length uint64) error {
	room := p.rooms.Add(1)
	handle, ends := engine.Handle(room), make(chan error, 2*ranks)
	senders, receivers := p.prefill.ranksFor(room), p.decode.ranksFor(room)
	source, target := p.prefill.promptOf(client, length), p.decode.promptOf(client, length)

	pprof.SetGoroutineLabels(p.decode.labels)
	for _, r := range receivers {
		r.ends.Store(handle, ends)
		r.engine.Send(engine.Receive{
			Handle: handle, Room: room, Prefill: engine.Prefill{Instance: prefill, DP: senders[0].dp},
			Length: length, Pages: target.tables(r.pools, 0, length), Slot: target.slot, Limit: roomLimit,
		})
	}
	pprof.SetGoroutineLabels(p.prefill.labels)
	for _, r := range senders {
		r.ends.Store(handle, ends)
		r.engine.Send(engine.Open{Handle: handle, Room: room, Length: length, Limit: roomLimit})
	}
	chunk := cmp.Or(uint64(p.of.Chunk), length)
	for from := uint64(0); from < length; from += chunk {
		to := min(from+chunk, length)
		for _, r := range senders {
			r.engine.Send(engine.Chunk{Handle: handle, Tokens: to, Pages: source.tables(r.pools, from, to), Slot: source.slot, Last: to == length})
		}
	}
	for range len(senders) + len(receivers) {
		select {
		case err := <-ends:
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
func (p *Pair) Close() error { return errors.Join(p.decode.close(), p.prefill.close(), p.ring.Close()) }
