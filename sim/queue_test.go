package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// Tasks come out ordered by time and then by insertion, even when puts and takes alternate.
func TestQueueIsInOrder(t *testing.T) {
	type event struct {
		at time.Duration
		n  int
	}
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 1))
		var q queue
		var waiting []event // the reference
		n, now, last := 0, time.Duration(0), event{}
		for range 300 {
			if len(waiting) == 0 || rng.IntN(5) > 1 && n < 150 {
				x := event{now + time.Duration(rng.IntN(4)), n}
				n++
				waiting = append(waiting, x)
				q.put(x.at, task{do: func() { last = x }})
				continue
			}
			slices.SortStableFunc(waiting, func(a, b event) int { return int(a.at - b.at) })
			want := waiting[0]
			waiting = waiting[1:]
			if q.due(want.at-1) || !q.due(want.at) {
				t.Fatalf("seed %d: the first task is not due at %v", seed, want.at)
			}
			at, next := q.next()
			if next.do(); at != want.at || last != want {
				t.Fatalf("seed %d: got %v at %v, want %v", seed, last, at, want)
			}
			if now = at; rng.IntN(10) == 0 && (len(waiting) == 0 || waiting[0].at > now+1) {
				now++ // time passes without an event
			}
		}
	}
}
