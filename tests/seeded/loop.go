// Package seeded runs actors on one goroutine, in an order that a seed draws, in virtual
// time. The same seed gives the same history, whatever the machine does meanwhile.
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

// lagMost is how much time passes at most while a mailbox waits that has something to
// do: a processor that is busy elsewhere. It is far below every timeout.
const lagMost = 5 * time.Millisecond

// Loop runs mailboxes and timers, one at a time. Only one goroutine may touch it and what
// it runs.
type Loop struct {
	// Lag is how often time goes on although a mailbox has something to do, 0 to 1.
	Lag float64

	rng    *rand.Rand
	now    time.Time
	ready  []run // by name, so that who came first decides nothing
	timers timers
	last   uint64 // number of a timer
}

// run is a mailbox that has something to do.
type run struct {
	name string
	f    func()
}

var (
	_ actors.Clock     = (*Loop)(nil)
	_ actor.Dispatcher = (*Loop)(nil)
)

// NewLoop is a loop with nothing to do.
func NewLoop(seed uint64) *Loop {
	return &Loop{rng: rand.New(rand.NewPCG(seed, 1)), now: time.Unix(1e9, 0)}
}

// Now is the virtual time.
func (l *Loop) Now() time.Time { return l.now }

// AfterFunc calls f in the loop.
func (l *Loop) AfterFunc(d time.Duration, f func()) (cancel func()) {
	l.last++
	t := &timer{at: l.now.Add(max(0, d)), number: l.last, f: f}
	heap.Push(&l.timers, t)
	return func() { t.f = nil }
}

// Throughput is asked by the runtime's mailbox.
func (*Loop) Throughput() int { return 1 << 30 }

// Schedule is for a mailbox without a name.
func (l *Loop) Schedule(f func()) { l.schedule("", f) }

func (l *Loop) schedule(name string, f func()) {
	i, _ := slices.BinarySearchFunc(l.ready, name, func(r run, name string) int { return strings.Compare(r.name, name) })
	l.ready = slices.Insert(l.ready, i, run{name, f})
}

// Run runs until a duration has passed, or done says so, which is asked every time that
// nothing is left to do at an instant. It reports whether done did. done may be nil.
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

// lags draws whether the next timer comes before the mailboxes that wait.
func (l *Loop) lags() bool {
	return l.Lag > 0 && len(l.timers) > 0 && l.timers[0].at.Sub(l.now) <= lagMost && l.rng.Float64() < l.Lag
}

type timer struct {
	at     time.Time
	number uint64
	f      func() // nil: cancelled
}

// timers is a heap by time, and by number at the same time.
type timers []*timer

func (t timers) Len() int { return len(t) }
func (t timers) Less(i, j int) bool {
	return t[i].at.Before(t[j].at) || t[i].at.Equal(t[j].at) && t[i].number < t[j].number
}
func (t timers) Swap(i, j int) { t[i], t[j] = t[j], t[i] }

// Push is for container/heap.
func (t *timers) Push(x any) { *t = append(*t, x.(*timer)) }

// Pop is for container/heap.
func (t *timers) Pop() any {
	last := len(*t) - 1
	x := (*t)[last]
	(*t)[last] = nil
	*t = (*t)[:last]
	return x
}
