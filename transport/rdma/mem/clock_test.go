package mem

import (
	"cmp"
	"context"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"kvferry/transport/rdma"
)

// manualClock runs timers on the goroutine that calls advance.
type manualClock struct {
	now    time.Duration
	timers []*manualTimer
}

type manualTimer struct {
	at time.Duration
	f  func()
}

func (c *manualClock) Now() time.Time { return time.Unix(0, int64(c.now)) }

func (c *manualClock) AfterFunc(d time.Duration, f func()) func() {
	t := &manualTimer{c.now + d, f}
	c.timers = append(c.timers, t)
	slices.SortStableFunc(c.timers, func(a, b *manualTimer) int { return cmp.Compare(a.at, b.at) })
	return func() { t.f = func() {} }
}

func (c *manualClock) advance(d time.Duration) {
	end := c.now + d
	for len(c.timers) > 0 && c.timers[0].at <= end {
		t := c.timers[0]
		c.now, c.timers = t.at, c.timers[1:]
		t.f()
	}
	c.now = end
}

// orderedClock runs timers by itself, one at a time and in the order of their deadlines. Its time moves
// only from one timer to the next, so the load of the machine cannot reorder timers that start together.
type orderedClock struct {
	mu      sync.Mutex
	manual  manualClock
	running bool
}

func (c *orderedClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.manual.Now()
}

func (c *orderedClock) AfterFunc(d time.Duration, f func()) func() {
	if d >= time.Second { // a time-out, which must not delay the other timers
		return machineClock{}.AfterFunc(d, f)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	cancel := c.manual.AfterFunc(d, f)
	if !c.running {
		c.running = true
		go c.run()
	}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		cancel()
	}
}

func (c *orderedClock) run() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.manual.timers) > 0 {
		t := *c.manual.timers[0]
		c.manual.timers = c.manual.timers[1:]
		wait := t.at - c.manual.now
		c.mu.Unlock()
		time.Sleep(wait)
		t.f()
		c.mu.Lock()
		c.manual.now = max(c.manual.now, t.at)
	}
	c.running = false
}

func TestWritesOvertakeEachOtherOnlyIfUnordered(t *testing.T) {
	for unordered, want := range map[bool][]rdma.WriteID{false: {3, 2, 1}, true: {1, 2, 3}} {
		clock, goroutines := &manualClock{}, runtime.NumGoroutine()
		p := newPair(t, Config{Clock: clock, Unordered: unordered, Fate: func(_, _ string, w *rdma.Write) Fate {
			return Fate{Delay: time.Duration(w.ID) * time.Second}
		}}, nil)
		for _, id := range []rdma.WriteID{3, 2, 1} {
			w := p.write
			w.ID = id
			if err := p.a.Post(toB, []*rdma.Write{&w}); err != nil {
				t.Fatal(err)
			}
		}
		if extra := runtime.NumGoroutine() - goroutines; extra > 0 || p.landed() > 0 {
			t.Errorf("before the clock moved: %d new goroutines and %d landed bytes", extra, p.landed())
		}
		clock.advance(6 * time.Second)
		for _, id := range want {
			if c := next[rdma.Completed](p, p.a); c.ID != id || c.Outcome != rdma.Landed {
				t.Errorf("unordered %v: got %+v, want write %d", unordered, c, id)
			}
		}
	}
}

func TestQuiesceCancelsAnUnorderedWriteOnlyInTheFirstHalfOfItsDelay(t *testing.T) {
	for after, want := range map[time.Duration]rdma.Outcome{29 * time.Second: rdma.NotPosted, 30 * time.Second: rdma.Landed} {
		clock, c := &manualClock{}, injected(Fate{Delay: time.Minute})
		c.Clock, c.Unordered = clock, true
		p := newPair(t, c, nil)
		p.post()
		clock.advance(after)
		p.a.Quiesce(1)
		clock.advance(time.Minute)
		if got := next[rdma.Completed](p, p.a).Outcome; got != want {
			t.Errorf("after %s: got %s, want %s", after, got, want)
		}
	}
}

func TestADelayedRevokeLeavesTheGrantWritableUntilTheDelayOrAFence(t *testing.T) {
	for _, fence := range []bool{false, true} {
		clock := &manualClock{}
		p := newPair(t, Config{Clock: clock, RevokeDelay: time.Second}, nil)
		p.b.Revoke(p.grant)
		p.post()
		clock.advance(0)
		if next[rdma.Revoked](p, p.b).Closed || p.landed() != pairBytes {
			t.Fatal("the grant closed at once")
		}
		next[rdma.Arrived](p, p.b)
		if fence {
			p.b.Fence(toA)
		} else {
			clock.advance(time.Second)
		}
		if !next[rdma.Revoked](p, p.b).Closed {
			t.Errorf("fence %v: the grant is still open", fence)
		}
	}
}

func TestPumpDeliversMoreEventsThanOnePollTakes(t *testing.T) {
	clock, got := &manualClock{}, 0
	p := newPair(t, Config{Clock: clock}, nil)
	p.net.Pump(p.a, func() bool {
		n, err := p.a.Poll(context.Background(), make([]rdma.Event, 1))
		got += n
		return err == nil
	})
	for tag := range rdma.Tag(3) {
		p.a.Quiesce(tag)
	}
	if clock.advance(0); got != 3 {
		t.Errorf("got %d events, want 3", got)
	}
}

// The sender owns a write again after its completion, even if the bytes land later.
func TestALateWriteDoesNotDependOnTheCallersWrite(t *testing.T) {
	clock, c := &manualClock{}, injected(Fate{Late: time.Second})
	c.Clock = clock
	p := newPair(t, c, nil)
	p.post()
	clock.advance(0)
	p.write.Copies[0].Bytes = 1
	p.write = rdma.Write{}
	if clock.advance(time.Second); p.landed() != pairBytes {
		t.Errorf("%d bytes landed, want %d", p.landed(), pairBytes)
	}
}
