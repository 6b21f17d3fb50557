// Package seeded runs actors on one goroutine in virtual time, in an order determined by a seed. The
// same seed gives the same history, regardless of the machine's load.
//
// Loop is the clock and the dispatcher, and every actor gets a Mailbox. A mem.Network on the
// same clock moves the bytes. A run cannot be replayed if an actor starts a goroutine,
// blocks, or sends messages in map order.
package seeded

import (
	"container/heap"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
)

// maxLag is the furthest that time advances in one step while a mailbox is ready. It models a busy
// processor and is far below every timeout.
const maxLag = 5 * time.Millisecond

// Loop runs mailboxes and timers, one at a time. Only one goroutine may touch it and what
// it runs.
type Loop struct {
	// Lag is the probability that a timer fires before the ready mailboxes run.
	Lag float64

	rng    *rand.Rand
	now    time.Time
	ready  []task // sorted by name, so that arrival order does not matter
	timers timers
	last   uint64 // number of the latest timer
}

// task is a mailbox that is ready to run.
type task struct {
	name string
	f    func()
}

var (
	_ actors.Clock     = (*Loop)(nil)
	_ actor.Dispatcher = (*Loop)(nil)
)

// NewLoop returns an empty loop.
func NewLoop(seed uint64) *Loop {
	return &Loop{rng: rand.New(rand.NewPCG(seed, 1)), now: time.Unix(1e9, 0)}
}

// Now returns the virtual time.
func (l *Loop) Now() time.Time { return l.now }

// AfterFunc calls f in the loop after d.
func (l *Loop) AfterFunc(d time.Duration, f func()) (cancel func()) {
	l.last++
	t := &timer{at: l.now.Add(max(0, d)), number: l.last, f: f}
	heap.Push(&l.timers, t)
	return func() { t.f = nil }
}

// Throughput implements actor.Dispatcher.
func (*Loop) Throughput() int { return 1 << 30 }

// Schedule queues f for an unnamed mailbox.
func (l *Loop) Schedule(f func()) { l.schedule("", f) }

func (l *Loop) schedule(name string, f func()) {
	i, _ := slices.BinarySearchFunc(l.ready, name, func(r task, name string) int { return strings.Compare(r.name, name) })
	l.ready = slices.Insert(l.ready, i, task{name, f})
}

// Run runs the loop until d has passed or done returns true, and reports whether done did. It calls
// done at the start and after each timer, but only if no mailbox is ready. done may be nil.
func (l *Loop) Run(d time.Duration, done func() bool) bool {
	end := l.now.Add(d)
	for {
		if len(l.ready) == 0 && done != nil && done() {
			return true
		}
		for len(l.ready) > 0 && !l.lags() {
			i := l.rng.IntN(len(l.ready))
			f := l.ready[i].f
			l.ready = slices.Delete(l.ready, i, i+1)
			f()
		}
		if len(l.ready) == 0 && (len(l.timers) == 0 || l.timers[0].at.After(end)) {
			l.now = end
			return false
		}
		t := heap.Pop(&l.timers).(*timer)
		if t.f != nil {
			l.now = t.at
			t.f()
		}
	}
}

// lags decides randomly whether the next timer fires before the ready mailboxes run.
func (l *Loop) lags() bool {
	return l.Lag > 0 && len(l.timers) > 0 && l.timers[0].at.Sub(l.now) <= maxLag && l.rng.Float64() < l.Lag
}

type timer struct {
	at     time.Time
	number uint64
	f      func() // nil: cancelled
}

// timers is a heap ordered by time, then by number.
type timers []*timer

func (t timers) Len() int { return len(t) }
func (t timers) Less(i, j int) bool {
	return t[i].at.Before(t[j].at) || t[i].at.Equal(t[j].at) && t[i].number < t[j].number
}
func (t timers) Swap(i, j int) { t[i], t[j] = t[j], t[i] }

// Push implements heap.Interface.
func (t *timers) Push(x any) { *t = append(*t, x.(*timer)) }

// Pop implements heap.Interface.
func (t *timers) Pop() any {
	last := len(*t) - 1
	x := (*t)[last]
	(*t)[last] = nil
	*t = (*t)[:last]
	return x
}
