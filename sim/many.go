package sim

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
)

// Many runs n consecutive seeds, starting at first, on all processors. It passes every result to the
// callback, in seed order and from one goroutine. It stops early if ctx ends or the callback returns
// false. The digest covers the results passed to the callback.
func Many(ctx context.Context, first, n uint64, o Options, each func(Result) bool) (digest uint64) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	const ahead = 1024 // how many results may wait for an earlier seed
	var next atomic.Uint64
	window := make(chan struct{}, ahead)
	done := make(chan Result, ahead)
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for {
				select {
				case window <- struct{}{}:
				case <-ctx.Done():
					return
				}
				k := next.Add(1) - 1
				if k >= n || ctx.Err() != nil {
					return
				}
				done <- Run(first+k, o)
			}
		})
	}
	go func() {
		workers.Wait()
		close(done)
	}()
	digest = fnvOffset
	waiting, at := map[uint64]Result{}, first
	for r := range done {
		waiting[r.Seed] = r
		for {
			r, ok := waiting[at]
			if !ok {
				break
			}
			delete(waiting, at)
			at++
			<-window
			if ctx.Err() != nil {
				continue
			}
			digest = (digest ^ r.Digest) * fnvPrime
			if !each(r) {
				cancel()
			}
		}
	}
	return digest
}

// Shrink removes faults from a failing run for as long as the run still breaks the same rule. It
// returns the numbers of the remaining faults, and the result with only those.
func Shrink(seed uint64, o Options) (left []int, r Result) {
	o.Story = nil
	runWith := func(keep map[int]bool) Result {
		p := o
		p.Keep = func(n int) bool { return keep[n] }
		return Run(seed, p)
	}
	r = Run(seed, o)
	if r.Failed == nil {
		return nil, r
	}
	rule, keep := r.Failed.Rule, map[int]bool{}
	for n := range r.Faults {
		keep[n] = true
	}
	for again := true; again; {
		again = false
		for n := range r.Faults {
			if !keep[n] {
				continue
			}
			delete(keep, n)
			if t := runWith(keep); t.Failed != nil && t.Failed.Rule == rule {
				r, again = t, true
				continue
			}
			keep[n] = true
		}
	}
	for n := range r.Faults {
		if keep[n] {
			left = append(left, n)
		}
	}
	return left, runWith(keep)
}
