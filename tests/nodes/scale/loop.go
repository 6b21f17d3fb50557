package scale

import (
	"sync"
	"time"
)

// loop runs the state machines of all nodes on one goroutine. Each step advances virtual time by the network
// latency. Only post may be called from other goroutines.
type loop struct {
	now    time.Time
	step   int64
	timers map[int64][]func() // by step
	ready  []func()           // messages within a node

	mu     sync.Mutex
	posted []func()
}

// soon runs f after the current event, as a mailbox does.
func (l *loop) soon(f func()) { l.ready = append(l.ready, f) }

// after runs f in a later step, once d has passed.
func (l *loop) after(d time.Duration, f func()) {
	at := l.step + max(1, int64((d+latency-1)/latency))
	l.timers[at] = append(l.timers[at], f)
}

// post runs f in the next step.
func (l *loop) post(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.posted = append(l.posted, f)
}

// run advances virtual time by d and runs the events that become due.
func (l *loop) run(d time.Duration) {
	l.drain()
	for range d / latency {
		time.Sleep(latency)
		l.now, l.step = time.Now(), l.step+1
		l.mu.Lock()
		events := append(l.timers[l.step], l.posted...)
		l.posted = nil
		l.mu.Unlock()
		delete(l.timers, l.step)
		for _, f := range events {
			f()
			l.drain()
		}
	}
}

func (l *loop) drain() {
	for i := 0; i < len(l.ready); i++ {
		l.ready[i]()
	}
	clear(l.ready)
	l.ready = l.ready[:0]
}

// alarm is the timer of one state machine. Like actors.Timer, it may tick early.
type alarm struct {
	tick func()
	due  time.Time
}

// set arranges for a tick no later than due. The zero time cancels the tick.
func (a *alarm) set(l *loop, due time.Time) {
	if due.IsZero() {
		a.due = due
	} else if a.due.IsZero() || due.Before(a.due) {
		a.due = due
		l.after(due.Sub(l.now), func() {
			if a.due.Equal(due) {
				a.due = time.Time{}
				a.tick()
			}
		})
	}
}
