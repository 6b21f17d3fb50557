package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"kvferry/cmd/lab/pattern"
	"kvferry/node"
)

// Load describes one timed run of rooms, or of echo requests.
type Load struct {
	InFlight int
	Duration time.Duration

	// For rooms only.
	First   uint64 // number of the first room
	Tokens  uint64
	Wait    time.Duration // how long prefill's rooms wait for decode; those ahead must outlast the round
	Rate    int           // rooms per second, in batches of InFlight; 0 means as many as possible
	Check   bool          // fill each room and check every byte
	Count   bool          // count the actors' messages
	Profile string        // path prefix for pprof files; empty for none
}

// Ahead returns how many more rooms prefill keeps open than decode. A room ends later at prefill than
// at decode, so without this lead decode would wait for prefill to open the next one.
func Ahead(inFlight int) int { return max(1, inFlight/8) }

// Loop runs one side of a benchmark: it opens a new room whenever one ends. Both sides number
// their rooms consecutively from Load.First, so they need no coordination.
type Loop struct {
	Load
	Prefill string // the prefill instance
	Open    Opener
	Cache   *pattern.Cache
}

// Receive runs the decode side for l.Duration. Each of the InFlight workers receives at least
// one room. A room is timed from Open until Wait returns.
func (l *Loop) Receive(ctx context.Context) (Measurement, error) {
	var next atomic.Uint64
	next.Store(l.First)
	samples := make([][]sample, l.InFlight)
	workers, ctx := errgroup.WithContext(ctx)
	cpu, began := CPUTime(), time.Now()
	for i := range samples {
		workers.Go(func() error {
			for len(samples[i]) == 0 || time.Since(began) < l.Duration {
				id := next.Add(1) - 1
				if l.Rate > 0 {
					before := (id - l.First) / uint64(l.InFlight) * uint64(l.InFlight) // rooms in earlier batches
					time.Sleep(time.Duration(before)*time.Second/time.Duration(l.Rate) - time.Since(began))
				}
				s, err := l.receiveRoom(ctx, id)
				if err := cmp.Or(err, ctx.Err()); err != nil {
					return fmt.Errorf("room %d: %w", id, err)
				}
				samples[i] = append(samples[i], s)
			}
			return nil
		})
	}
	err := workers.Wait()
	cpu = CPUTime() - cpu
	m := summarize(slices.Concat(samples...), began, l.Duration)
	m.Next, m.CPU = next.Load(), cpu
	return m, err
}

func (l *Loop) receiveRoom(ctx context.Context, id uint64) (sample, error) {
	began := time.Now()
	r, err := l.Open(ctx, node.ReceiveRequest{Room: id, Prefill: l.Prefill, Length: l.Tokens})
	if err != nil {
		return sample{}, err
	}
	defer r.Free()
	err = failureOf(r.Wait(ctx))
	end := time.Now()
	if err == nil && l.Check {
		var d pattern.Damage
		l.Cache.Check(&d, id, new(r.Place()), 0, l.Tokens)
		if d.Bytes > 0 {
			err = fmt.Errorf("%d wrong bytes, the first at %s", d.Bytes, d.First)
		}
	}
	return sample{end, end.Sub(began)}, err
}

// Send runs the prefill side. awaitDecode must block until the decode side has finished, and return
// the first room number that decode did not use (Measurement.Next). Send then aborts the open rooms
// with that number or a higher one.
func (l *Loop) Send(ctx context.Context, awaitDecode func(context.Context) (uint64, error)) (m Measurement, err error) {
	var next, end atomic.Uint64
	next.Store(l.First)
	end.Store(math.MaxUint64)
	workers, ctx := errgroup.WithContext(ctx)
	decoding, decodeDone := context.WithCancel(ctx)
	cpu := CPUTime()
	for range l.InFlight + Ahead(l.InFlight) {
		workers.Go(func() error {
			for id := next.Add(1) - 1; id < end.Load(); id = next.Add(1) - 1 {
				if err := l.sendRoom(ctx, decoding, id, &end); err != nil {
					return fmt.Errorf("room %d: %w", id, err)
				}
			}
			return nil
		})
	}
	workers.Go(func() error {
		defer decodeDone()
		unused, err := awaitDecode(ctx)
		m.CPU = CPUTime() - cpu // the aborts that follow are not measured
		end.Store(unused)
		return err
	})
	err = workers.Wait()
	m.Next = next.Load()
	return m, err
}

// sendRoom sends one room. end holds the first room number that decode does not receive. Once that
// number is known, the caller cancels the `decoding` context.
func (l *Loop) sendRoom(ctx, decoding context.Context, id uint64, end *atomic.Uint64) error {
	r, err := l.Open(ctx, node.ReceiveRequest{Room: id, Length: l.Tokens, Wait: l.Wait})
	if err != nil {
		return err
	}
	defer r.Free()
	if l.Check {
		l.Cache.Fill(id, new(r.Place()), 0, l.Tokens)
	}
	r.(chunker).Chunk(l.Tokens)
	result, err := r.Wait(decoding)
	if err != nil && ctx.Err() == nil {
		if id >= end.Load() {
			r.Abort("the round is over")
		}
		result, err = r.Wait(ctx)
	}
	if id >= end.Load() {
		return nil
	}
	return failureOf(result, err)
}

// failureOf returns nil if Room.Wait reported a complete room, and the cause otherwise.
func failureOf(r node.Result, err error) error {
	if err == nil && !r.Complete {
		return errors.New(r.Cause)
	}
	return err
}

// runLoop runs this engine's side of a Loop, with the requested profile and message count.
func (s *server) runLoop(ctx context.Context, c *Command) (m Measurement, err error) {
	if c.Load.Profile != "" {
		stop, startErr := startProfile(c.Load.Profile + "-" + s.spec.Role)
		if startErr != nil {
			return m, startErr
		}
		defer func() { err = errors.Join(err, stop()) }()
	}
	l, counter := Loop{c.Load, c.Prefill, s.engine.Open, s.cache}, &messageCounter{}
	if s.probe != nil {
		counter = &s.probe.counter
	}
	counter.on.Store(l.Count)
	if s.spec.Role == Decode {
		m, err = l.Receive(ctx)
	} else {
		m, err = l.Send(ctx, func(ctx context.Context) (uint64, error) {
			defer counter.on.Store(false) // do not count the final aborts
			end, err := s.next(ctx)
			if err != nil {
				return 0, err
			}
			if end.Op != EndLoop {
				return 0, fmt.Errorf("the next command is %s, want %s", end.Op, EndLoop)
			}
			return end.Room, nil
		})
	}
	m.Messages = counter.stop()
	return m, err
}
