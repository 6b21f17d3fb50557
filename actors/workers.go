package actors

import (
	"runtime"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"
)

// Lanes is a dispatcher that runs mailboxes on a few long-lived workers. The runtime's dispatcher starts a
// goroutine for every busy mailbox; growing its stack and waking a processor would add a third to the cost
// of a small room.
//
// A scheduled mailbox normally waits for a running worker. Schedule starts another worker, up to one per
// processor, if the oldest mailbox has waited for workerDelay. If the queue stands still for workerGuard,
// the running workers count as stuck and another one starts regardless of that limit. So an actor or
// callback that blocks delays the others once, for at most twice workerGuard.
//
// Lanes is safe for concurrent use.
type Lanes struct {
	clock Clock
	most  int // limit on workers that are not stuck

	mu      sync.Mutex
	wake    sync.Cond
	queue   []mailboxRun
	head    int    // index of the next mailbox in queue
	taken   uint64 // number of mailboxes taken so far
	active  int    // workers that run a mailbox or are about to take one
	running int    // workers that run a mailbox
	stuck   int    // running workers that count as stuck
	stuckAt uint64 // the value of taken when the queue last stood still
	idle    int    // sleeping workers that have not been signalled
	guarded bool   // the guard timer is armed
	closed  bool
}

type mailboxRun struct {
	run    func()
	queued time.Time
}

var _ actor.Dispatcher = (*Lanes)(nil)

// NewLanes returns a dispatcher that starts workers on demand. Close ends them.
func NewLanes(clock Clock) *Lanes {
	l := &Lanes{clock: clock, most: runtime.GOMAXPROCS(0)}
	l.wake.L = &l.mu
	return l
}

// Throughput implements actor.Dispatcher.
func (*Lanes) Throughput() int { return workerThroughput }

// Schedule implements actor.Dispatcher. It runs in the goroutine of the sender.
func (l *Lanes) Schedule(run func()) {
	now := l.clock.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		go run()
		return
	}
	l.push(mailboxRun{run, now})
	switch moving := l.active - l.stuck; {
	case moving == 0:
		l.begin()
	case moving < l.most && now.Sub(l.queue[l.head].queued) >= workerDelay:
		l.begin()
	}
	l.guard()
}

// push queues a mailbox. Under load the queue never empties, so push compacts it before growing it.
func (l *Lanes) push(r mailboxRun) {
	if len(l.queue) == cap(l.queue) && l.head > len(l.queue)/2 {
		n := copy(l.queue, l.queue[l.head:])
		clear(l.queue[n:])
		l.queue, l.head = l.queue[:n], 0
	}
	l.queue = append(l.queue, r)
}

// begin wakes an idle worker or starts a new one.
func (l *Lanes) begin() {
	l.active++
	if l.idle > 0 {
		l.idle--
		l.wake.Signal()
		return
	}
	go l.work()
}

// guard arms a timer that starts another worker if the queue stands still.
func (l *Lanes) guard() {
	if l.guarded || l.head == len(l.queue) {
		return
	}
	l.guarded = true
	taken := l.taken
	l.clock.AfterFunc(workerGuard, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.guarded = false
		if !l.closed && l.taken == taken && l.head < len(l.queue) {
			l.stuck, l.stuckAt = l.running, l.taken
			l.begin()
		}
		l.guard()
	})
}

// work runs mailboxes until Close, or until enough other workers are idle.
func (l *Lanes) work() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for {
		for l.head == len(l.queue) {
			l.active--
			if l.closed || l.idle >= l.most {
				return
			}
			l.idle++
			l.wake.Wait()
			if l.closed {
				return
			}
		}
		run := l.queue[l.head].run
		l.queue[l.head] = mailboxRun{}
		l.taken++
		l.head++
		if l.head == len(l.queue) {
			l.queue, l.head = l.queue[:0], 0
		}
		l.run(run)
	}
}

// run runs a mailbox with the lock released.
func (l *Lanes) run(run func()) {
	l.running++
	number, returned := l.taken, false
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		l.running--
		if number <= l.stuckAt {
			l.stuck--
		}
		if returned {
			return
		}
		l.active-- // a callback ended this worker with runtime.Goexit
		if !l.closed && l.head < len(l.queue) {
			l.begin()
		}
	}()
	run()
	returned = true
}

// Close ends the workers after their current mailbox. Later mailboxes get a goroutine each.
func (l *Lanes) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	for _, r := range l.queue[l.head:] {
		go r.run()
	}
	l.queue, l.head = nil, 0
	l.wake.Broadcast()
}
