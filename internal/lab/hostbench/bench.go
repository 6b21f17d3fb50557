// Package hostbench implements "kvferry bench host". It runs two whole nodes with 8 GPUs and 8 RDMA cards each in
// one process. The cards move no payload and the engines copy nothing, so a CPU profile shows only the nodes' work.
package hostbench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime/pprof"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"kvferry/internal/base/nullcard"
	"kvferry/kv"
)

const (
	ranks      = nullcard.Cards
	tokens     = 8192    // of a request
	poolTokens = 1 << 19 // 20 GiB of Llama-70B on each GPU
	atOnce     = 4       // requests

	// A ring has the plug-ins' default size. If the cache goes direct, small slots save memory.
	slots          = 15
	slotBytes      = 16 << 20
	smallSlotBytes = 1 << 20

	// roomLimit ends a run that hangs. A room takes milliseconds.
	roomLimit = 40 * time.Second
)

// Case is a cache and an order of its pages.
type Case struct {
	Name       string
	model      string
	layout     kv.Layout
	pageTokens uint32
	run        int    // consecutive pages that are neighbours in the pool; 1 is a shuffled pool
	pieceBytes uint64 // of one page in one tensor
	way        way
}

// way is how a cache is expected to travel.
type way uint8

const (
	direct     way = iota
	smallRows      // by ring, because the pieces are too small
	unexported     // by ring, because the cards cannot reach the cache
)

const (
	llama        = "llama-3.1-70b"
	vllm, sglang = "layer,page,head,row,part", kv.NHD
)

// Cases lists all cases.
var Cases = []Case{
	{"llama-vllm-16", llama, vllm, 16, 1, 8 << 10, direct},
	{"llama-vllm-16-ordered", llama, vllm, 16, tokens / 16, 8 << 10, direct},
	{"llama-vllm-16-ring", llama, vllm, 16, 1, 8 << 10, unexported},
	{"deepseek-64", "deepseek-v3", sglang, 64, 1, 72 << 10, direct},
	{"llama-sglang-16", llama, sglang, 16, 1, 4 << 10, direct},
	{"llama-sglang-1-ordered", llama, sglang, 1, tokens, 256, direct},
	{"llama-sglang-1-run64", llama, sglang, 1, 64, 256, direct},
	{"llama-sglang-1", llama, sglang, 1, 1, 256, smallRows},
}

// useCards switches the process to the cards, and returns their counters.
var useCards = sync.OnceValue(func() func() (requests, bytes uint64) { return nullcard.Use() })

// Measure moves requests until the process has used the given CPU time. It also returns the CPU profile.
// Afterwards the process cannot use real RDMA cards.
func Measure(ctx context.Context, c Case, budget time.Duration) (_ Row, profile []byte, err error) {
	if nullcard.Use == nil {
		return Row{}, nil, errors.New("this binary was built without cgo, so it has no RDMA: install a wheel, or build with a C compiler and CGO_ENABLED=1")
	}
	skipped := useCards()
	var p pair
	defer func() { err = errors.Join(err, p.close()) }()
	if err := p.start(ctx, c); err != nil {
		return Row{}, nil, err
	}
	var out bytes.Buffer
	if err := pprof.StartCPUProfile(&out); err != nil {
		return Row{}, nil, err
	}
	writes, moved := skipped()
	began := cpuTime()
	requests, err := p.load(ctx, began+budget)
	used := cpuTime() - began
	pprof.StopCPUProfile()
	if err != nil {
		return Row{}, nil, err
	}
	samples, err := readProfile(out.Bytes())
	if err != nil {
		return Row{}, nil, fmt.Errorf("read the CPU profile: %w", err)
	}
	n := counts{requests: requests, gathered: p.prefill.gathered.Load()}
	n.writes, n.bytes = skipped()
	n.writes, n.bytes = n.writes-writes, n.bytes-moved
	return newRow(c, n, divide(samples, used)), out.Bytes(), nil
}

// load keeps requests under way until the process's CPU time reaches until, and returns their number.
func (p *pair) load(ctx context.Context, until time.Duration) (uint64, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var all sync.WaitGroup
	var requests atomic.Uint64
	for table := range atOnce {
		all.Go(func() {
			for more := true; more; more = cpuTime() < until && ctx.Err() == nil {
				if err := p.request(ctx, table); err != nil {
					fail(err)
				}
				requests.Add(1)
			}
		})
	}
	all.Wait()
	return requests.Load(), context.Cause(ctx)
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only for invalid arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
