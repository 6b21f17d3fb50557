// Package hostbench implements "kvferry bench host". It runs two whole nodes with up to 8 GPUs and 8 RDMA cards each in
// one process. The cards move no payload and the engines copy nothing, so a CPU profile shows only the nodes' work.
package hostbench

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"runtime/pprof"
	"sync"
	"syscall"
	"time"

	"kvferry/internal/nullcard"
	"kvferry/transfer"
)

const (
	ranks = nullcard.Cards

	// PoolTokens is the size of a rank's pool without a queue, and so the longest prompt. With TP 8, it is 40 GiB of Llama-70B.
	PoolTokens = 1 << 20
	stateSlots = 64

	// QueuedMost bounds the queue: with 8 ranks on each side, so many requests take gigabytes.
	QueuedMost = 4096

	// QueuedTokens is the length of a queued request, a usual prompt.
	QueuedTokens = 1000

	// queueLimit is the time limit of a queued request, which has to outlast all rows.
	queueLimit = transfer.EngineLimitMost

	// cardRate is the payload that a card of 400 Gb/s is estimated to carry, in bytes a second.
	cardRate = 45e9

	// A ring and an outbox have the plug-ins' default sizes.
	slots       = 15
	outboxSlots = 12
	slotBytes   = 16 << 20

	// warmTokens is the length of the requests that bring up links, test writes and outboxes.
	warmTokens = 256

	// The live heap is known only after a collection. While it is measured, one begins whenever the heap has grown by
	// heapPercent, and its result is read every heapEvery.
	heapPercent = 25
	heapEvery   = 2 * time.Millisecond

	// roomLimit ends a run that hangs. The longest prompt takes seconds.
	roomLimit = 5 * time.Minute
)

// Measure moves prompts of one length until the process has used the given CPU time. It also returns the CPU profile.
func (p *Pair) Measure(ctx context.Context, tokens int, budget time.Duration) (_ Row, profile []byte, err error) {
	heap, err := peakHeap(func() error { return p.load(ctx, tokens, 0) })
	if err != nil {
		return Row{}, nil, err
	}
	var out bytes.Buffer
	if err := pprof.StartCPUProfile(&out); err != nil {
		return Row{}, nil, err
	}
	before := p.count()
	err = p.load(ctx, tokens, before.cpu+budget)
	n := p.count().since(before)
	pprof.StopCPUProfile()
	err = cmp.Or(err, p.checkQueue())
	if err != nil {
		return Row{}, nil, err
	}
	samples, err := readProfile(out.Bytes())
	if err != nil {
		return Row{}, nil, fmt.Errorf("read the CPU profile: %w", err)
	}
	row := p.newRow(n, divide(samples, n.cpu))
	row.Tokens, row.HeapBytes = tokens, heap
	return row, out.Bytes(), nil
}

// load keeps requests under way until the process's CPU time reaches until. Each client sends at least one.
func (p *Pair) load(ctx context.Context, tokens int, until time.Duration) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var all sync.WaitGroup
	for client := range p.of.AtOnce {
		all.Go(func() {
			for more := true; more; more = cpuTime() < until && ctx.Err() == nil {
				if err := p.move(ctx, client, uint64(tokens)); err != nil {
					fail(err)
				}
			}
		})
	}
	all.Wait()
	return context.Cause(ctx)
}

// counts is what a run has moved and used.
type counts struct {
	requests               uint64
	bytes                  uint64 // that decode has received
	ringBytes, outboxBytes uint64 // that decode has scattered
	writes, cardBytes      uint64 // the cards' work requests, and their payload
	allocated              uint64 // bytes
	cpu                    time.Duration
}

func (p *Pair) count() counts {
	n := counts{
		requests: p.rooms.Load(), bytes: p.decode.bytes.Load(), ringBytes: p.decode.ringBytes.Load(), outboxBytes: p.decode.outboxBytes.Load(),
		allocated: metric("/gc/heap/allocs:bytes"), cpu: cpuTime(),
	}
	n.writes, n.cardBytes = p.skipped()
	return n
}

func (n counts) since(o counts) counts {
	return counts{
		requests: n.requests - o.requests, bytes: n.bytes - o.bytes, ringBytes: n.ringBytes - o.ringBytes, outboxBytes: n.outboxBytes - o.outboxBytes,
		writes: n.writes - o.writes, cardBytes: n.cardBytes - o.cardBytes, allocated: n.allocated - o.allocated, cpu: n.cpu - o.cpu,
	}
}

// peakHeap returns the largest live heap of the process while work runs.
func peakHeap(work func() error) (peak uint64, _ error) {
	defer debug.SetGCPercent(debug.SetGCPercent(heapPercent))
	runtime.GC()
	done := make(chan error)
	go func() { done <- work() }()
	for {
		peak = max(peak, metric("/gc/heap/live:bytes"))
		select {
		case err := <-done:
			return peak, err
		case <-time.After(heapEvery):
		}
	}
}

func metric(name string) uint64 {
	s := []metrics.Sample{{Name: name}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for invalid arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
