// Package bench measures how fast the providers of transport/rdma move KV caches. It compares them
// with the machine's limits: a plain memory copy, and a minimal TCP sender called the raw loop. Each
// round measures both the provider and its limit, so background load affects both alike.
//
// A measurement copies rows from a source pool to a target pool. A pool stands for an engine's cache
// memory, and a row is a contiguous block of bytes in it. As in real engines, the pools are much larger
// than the CPU caches, and the rows of a request are scattered. 1 GB is 1e9 bytes. The package prints
// nothing.
package bench

import (
	"cmp"
	"context"
	"slices"
	"time"

	"kvferry/internal/report"
)

// Rate is the result of one measurement.
type Rate struct {
	Bytes   uint64
	Elapsed time.Duration
	CPU     time.Duration // user and system time of all participating processes
}

// GBPerS returns the throughput in GB/s.
func (r Rate) GBPerS() float64 {
	return report.Ratio(float64(r.Bytes)/1e9, max(0, r.Elapsed.Seconds()))
}

// cpuPerGB returns the CPU seconds per GB.
func (r Rate) cpuPerGB() float64 { return report.Ratio(r.CPU.Seconds(), float64(r.Bytes)/1e9) }

// Median returns the median, or 0 for an empty list.
func Median(of []float64) float64 {
	s := slices.Sorted(slices.Values(of))
	n := len(s)
	if n == 0 {
		return 0
	}
	return (s[(n-1)/2] + s[n/2]) / 2
}

// subject is a provider or a baseline. It is measured once per round.
type subject struct {
	name string
	// run takes one measurement, which lasts at least d. `least` is the minimum number of writes.
	run   func(ctx context.Context, d time.Duration, least int) (Rate, error)
	pass  int // number of writes that cover the pool once
	rates []Rate
}

func (s *subject) median(of func(Rate) float64) float64 { return Median(report.Each(s.rates, of)) }

func (s *subject) gbPerS() float64 { return s.median(Rate.GBPerS) }

// takeTurns measures each subject once per round. It reverses the order after each round, so that a
// drift in the machine's speed favours no subject. A warm-up pass first populates the page tables and
// socket buffers.
func takeTurns(ctx context.Context, subjects []*subject, rounds int, d time.Duration) error {
	for _, s := range subjects {
		if _, err := s.run(ctx, 0, s.pass); err != nil {
			return err
		}
	}
	order := slices.Clone(subjects)
	for range rounds {
		for _, s := range order {
			r, err := s.run(ctx, d, 1)
			if err != nil {
				return err
			}
			s.rates = append(s.rates, r)
		}
		slices.Reverse(order)
	}
	return nil
}

// best returns the fastest subject.
func best(of []*subject) *subject {
	return slices.MaxFunc(of, func(a, b *subject) int { return cmp.Compare(a.gbPerS(), b.gbPerS()) })
}
