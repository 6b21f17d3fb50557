package efa

import (
	"context"
	"syscall"
	"testing"
	"time"
)

func TestPausesAreShortAtFirstAndThenGrow(t *testing.T) {
	for waited, want := range map[time.Duration]time.Duration{
		0:                    50 * time.Microsecond,
		time.Millisecond - 1: 50 * time.Microsecond,
		8 * time.Millisecond: time.Millisecond,
		time.Hour:            pauseLong,
	} {
		equal(t, waited.String(), pauseAfter(waited), want)
	}
}

func TestTimerNeedsNoFallBack(t *testing.T) {
	var pauses timer
	defer pauses.close()
	for range 3 {
		must(t, pauses.wait(pauseShort))
	}
}

// slowQueue completes one request after a delay.
type slowQueue struct {
	queue
	delay  time.Duration
	posted time.Time
	polls  int
}

func (q *slowQueue) post([]request) error {
	q.posted = time.Now()
	return nil
}

func (q *slowQueue) poll() (int, error) {
	q.polls++
	if time.Since(q.posted) < q.delay {
		return 0, nil
	}
	return 1, nil
}

func (q *slowQueue) read() error {
	return carry(context.Background(), []*batch{{queue: q, waiting: make([]request, 1)}})
}

// A slow machine polls less often, so this holds on any.
func TestAWaitingReadDoesNotSpin(t *testing.T) {
	q := &slowQueue{delay: 50 * time.Millisecond}
	began := time.Now()
	must(t, q.read())
	if most := 50 + int(time.Since(began)/pauseLong); q.polls > most {
		t.Errorf("got %d polls, want at most %d", q.polls, most)
	}
}

// BenchmarkPolling reports the whole process's CPU time, because a profile puts much of it under the scheduler.
func BenchmarkPolling(b *testing.B) {
	used := func() float64 {
		var u syscall.Rusage
		must(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return float64(u.Utime.Nano() + u.Stime.Nano())
	}
	for _, delay := range []time.Duration{84 * time.Microsecond, backOffAfter, time.Second} {
		b.Run(delay.String(), func(b *testing.B) {
			q := &slowQueue{delay: delay}
			before := used()
			for b.Loop() {
				must(b, q.read())
			}
			cpu := used() - before
			b.ReportMetric(cpu/float64(b.Elapsed()), "cpu-s/s")
			b.ReportMetric(cpu/float64(q.polls), "cpu-ns/poll")
			b.ReportMetric(float64(b.Elapsed())/float64(q.polls), "ns/poll")
		})
	}
}
