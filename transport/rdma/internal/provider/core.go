// Package provider holds what the implementations of rdma.Provider have in common: the
// session table, the accounting of writes and grants, the accept loop and the validation
// of settings. It moves no payload and defines no wire format.
//
// The provider's mutex guards all mutable state here. Methods whose names end in Locked
// require the caller to hold it; the others take it when they need it.
package provider

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"kvferry/transport/rdma"
)

// Reasons for which a session ends.
var (
	ErrFenced         = errors.New("the session was fenced")
	ErrClosed         = errors.New("the provider was closed")
	ErrConnectTimeout = errors.New("the peer did not complete the handshake in time")
)

// Options adapts a Table to its provider.
type Options struct {
	Name             string        // prefix of errors, such as "tcp"
	Window           int           // incomplete writes that a session accepts
	HandshakeTimeout time.Duration // how long one side waits for the other's Connect

	// AfterFunc starts a timer. nil means the machine's clock.
	AfterFunc func(d time.Duration, f func()) (cancel func())

	// OpenLocked lists the grants under which a peer's bytes may still land after a fence. nil
	// means that a fence always stops all writes.
	OpenLocked func(peer string) []rdma.OpenGrant
}

// Core is the part of a provider's state that does not depend on its session type.
type Core struct {
	options Options
	mu      *sync.Mutex
	cancel  context.CancelFunc

	Events  *rdma.Events    // has its own lock
	Context context.Context // done once Close has begun
	Running sync.WaitGroup  // goroutines that Close waits for
	OnEvent func()          // if set, Emit calls it after each event

	Regions *rdma.Regions
	Fences  *rdma.Fences
	Tags    *rdma.Tags
	Closed  bool
}

// AfterFunc calls f after d on the machine's clock.
func AfterFunc(d time.Duration, f func()) (cancel func()) {
	t := time.AfterFunc(d, f)
	return func() { t.Stop() }
}

// After calls f after d, with the mutex held. f may still run after cancel has returned.
func (c *Core) After(d time.Duration, f func()) (cancel func()) {
	return c.options.AfterFunc(d, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		f()
	})
}

// Wrap prefixes err with the provider's name.
func (c *Core) Wrap(err error) error { return fmt.Errorf("%s: %w", c.options.Name, err) }

// Emit queues an event for Poll.
func (c *Core) Emit(ev rdma.Event) {
	c.Events.Push(ev)
	if c.OnEvent != nil {
		c.OnEvent()
	}
}

// Register implements rdma.Provider.Register for providers that reach only host memory.
func (c *Core) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.Closed {
		return rdma.Descriptor{}, rdma.ErrClosed
	}
	if m.Device() != nil {
		return rdma.Descriptor{}, rdma.ErrDeviceMemory
	}
	return rdma.Descriptor{Region: c.Regions.Add(m), Bytes: m.Len()}, nil
}

// Deregister removes a region, unless a grant or a write refers to it.
func (c *Core) Deregister(id rdma.RegionID) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.Regions.Remove(id)
}

// SourcesLocked returns, for each element of w.Copies, the memory of its source region.
func (c *Core) SourcesLocked(w *rdma.Write) [][]byte {
	sources := make([][]byte, len(w.Copies))
	for i := range w.Copies {
		sources[i] = c.Regions.Bytes(w.Copies[i].Source.Region)
	}
	return sources
}

// QuiesceLocked emits Quiesced as soon as every write of the tag has completed.
func (c *Core) QuiesceLocked(tag rdma.Tag) {
	if ev, now := c.Tags.Quiesce(tag); now {
		c.Emit(ev)
	}
}

// FencedLocked emits the answer to a Fence.
func (c *Core) FencedLocked(id rdma.SessionID) {
	ev := rdma.Fenced{Session: id}
	if c.options.OpenLocked != nil {
		ev.Open = c.options.OpenLocked(id.Peer)
	}
	c.Emit(ev)
}

// Wake signals a channel of capacity 1 without blocking.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
