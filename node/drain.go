package node

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"kvferry/actors"
	decide "kvferry/engine"
)

const (
	// drainTimeoutDefault leaves time to abort and say goodbye within the 30 s that Kubernetes grants.
	drainTimeoutDefault = 20 * time.Second

	// The default drain delay lets requests that a router has already sent reach their engines.
	drainDelayDefault = 2 * time.Second

	// After a router reads a node's routes, the node assumes for this long that the router still uses them.
	routerMemory = 10 * time.Second

	// abortWait limits the wait for aborted rooms. They end within a round trip unless a peer hangs.
	abortWait = 2 * time.Second

	// drainPoll is the interval at which a drain checks for requests whose room has not been created yet;
	// see awaitIdle.
	drainPoll = 50 * time.Millisecond

	// partingPoll is the interval at which an orphaned node checks for ranks that still work. It is long enough to list
	// thousands of pairs, and short beside the exit of a server.
	partingPoll = 250 * time.Millisecond
)

// departure is the state of a node's drain. A drain cannot be undone.
type departure struct {
	routed    atomic.Pointer[time.Time] // when a router last read this node's routes
	announced atomic.Pointer[time.Time] // nil until the node drains
	begun     atomic.Bool               // runDrain has been started
	aborted   atomic.Int64

	limit   context.Context // ends at the earliest time limit that a caller has set
	expire  context.CancelFunc
	drained chan struct{}
	leaving chan struct{}
	leave   func() // closes leaving, once
}

func newDeparture() *departure {
	d := &departure{drained: make(chan struct{}), leaving: make(chan struct{})}
	d.limit, d.expire = context.WithCancel(context.Background())
	d.leave = sync.OnceFunc(func() { close(d.leaving) })
	return d
}

// Drain takes the node out of service permanently. It reports the node as not ready, accepts rooms for
// another Config.DrainDelay, and then refuses new rooms and waits for the open ones. Rooms that are still
// open after Config.DrainTimeout are aborted, which is logged and is not an error.
//
// If ctx ends first, Drain returns its error and the drain goes on. The node remains a member of the
// cluster until Close.
func (n *Node) Drain(ctx context.Context) error {
	n.beginDrain(0, false)
	select {
	case <-n.departure.drained:
		return n.Err()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Leaving returns a channel that is closed when the node has drained after Orphan, or after an operator has asked
// it to leave. The program should then call Close.
func (n *Node) Leaving() <-chan struct{} { return n.departure.leaving }

// draining reports whether the node has announced a drain.
func (n *Node) draining() bool { return n.departure.announced.Load() != nil }

// beginDrain starts the drain unless it has begun. A further call can only shorten the time limit.
func (n *Node) beginDrain(timeout time.Duration, leave bool) {
	d := n.departure
	timeout = cmp.Or(timeout, n.limits.Load().drainTimeout, drainTimeoutDefault)
	n.announceDrain()
	if !d.begun.Swap(true) {
		go n.runDrain(timeout)
	}
	go func() {
		defer time.AfterFunc(timeout, d.expire).Stop()
		<-d.drained
		if leave {
			d.leave()
		}
	}()
}

func (n *Node) announceDrain() {
	n.departure.announced.CompareAndSwap(nil, new(time.Now()))
	n.env.Recorder.Touch()
}

// drainDelay returns how long the node accepts rooms after it has announced a drain.
func (n *Node) drainDelay() time.Duration {
	if at := n.departure.routed.Load(); at != nil && time.Since(*at) < routerMemory && len(n.attachedEngines()) > 0 {
		return cmp.Or(n.limits.Load().drainDelay, drainDelayDefault)
	}
	return n.limits.Load().drainDelay
}

func (n *Node) runDrain(timeout time.Duration) {
	d := n.departure
	defer close(d.drained)
	delay := n.drainDelay()
	if delay >= timeout { // shorten the delay, so that the rooms accepted last have time to end
		delay = timeout / 2
	}
	n.env.Log.Info("node draining", zap.Duration("delay", delay), zap.Duration("timeout", timeout))
	n.pause(d.limit, delay)
	if n.awaitIdle(d.limit) != nil && n.Err() == nil {
		n.abortRooms()
	}
	n.env.Log.Info("node drained", zap.Int64("aborted", d.aborted.Load()))
}

// drainEngines makes the engines refuse new rooms, and waits for their open rooms to end.
func (n *Node) drainEngines(ctx context.Context) error {
	_, err := ask(ctx, n, n.engines, func(reply func(struct{})) any {
		return &actors.DrainEngines{Done: func() { reply(struct{}{}) }}
	})
	return err
}

// awaitIdle is like drainEngines, but also waits for requests that have no room yet. If a decode engine
// allocates its own pages, a request has no room until the engine finds the prefill engine that computes it.
// drainEngines does not wait for such a request.
func (n *Node) awaitIdle(ctx context.Context) error {
	for ctx.Err() == nil {
		if err := n.drainEngines(ctx); err != nil {
			return err
		}
		if open, err := n.openRooms(ctx); err != nil || open == 0 {
			return cmp.Or(err, n.drainEngines(ctx)) // the last room may still have to send its outcome
		}
		n.pause(ctx, drainPoll)
	}
	return ctx.Err()
}

// abortRooms aborts all requests, and waits briefly so that the other sides learn the cause.
func (n *Node) abortRooms() {
	ctx, cancel := context.WithTimeout(context.Background(), abortWait)
	defer cancel()
	for _, e := range n.attachedEngines() {
		e.send(&decide.AbortAll{
			Why:     fmt.Sprintf("node %s is leaving, and its drain reached the time limit", n.self.Name),
			Aborted: func(rooms int) { n.departure.aborted.Add(int64(rooms)) },
		})
	}
	err := n.drainEngines(ctx)
	n.env.Log.Warn("the drain reached its time limit", zap.Int64("aborted", n.departure.aborted.Load()), zap.Bool("all_ended", err == nil))
}

// openRooms counts the requests without an outcome, over all local engines.
func (n *Node) openRooms(ctx context.Context) (open int, err error) {
	engines, err := n.inspect(ctx, decide.Selection{})
	for _, in := range engines {
		open += in.Rooms + in.Queued
	}
	return open, err
}

// pause waits for d, or until ctx ends or the node stops.
func (n *Node) pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	case <-n.done:
	}
}
