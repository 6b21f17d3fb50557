// Package hold defers the end of a resource until nothing uses it. A public type that embeds Count gains no
// exported method.
package hold

import (
	"errors"
	"sync"
)

// Count counts the holds on a resource. The zero value is open, and has none.
type Count struct {
	mu    sync.Mutex
	holds int
	free  func() error // nil until Close
}

// Resource is a type that embeds Count.
type Resource interface{ count() *Count }

func (c *Count) count() *Count { return c }

// ErrHeld means that Close takes effect later.
var ErrHeld = errors.New("still in use")

// Close calls free and returns its error. If r has holds, it returns ErrHeld, and the last Release calls free.
// Further calls free nothing.
func Close(r Resource, free func() error) error {
	c := r.count()
	c.mu.Lock()
	defer c.mu.Unlock()
	wasClosed := c.free != nil
	c.free = free
	switch {
	case c.holds > 0:
		return ErrHeld
	case wasClosed:
		return nil
	}
	return free()
}

// IsClosed reports whether Close was called, even if it has not taken effect.
func IsClosed(r Resource) bool {
	c := r.count()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.free != nil
}

// Take holds each resource. If one is freed already, it holds none and reports false.
func Take[R Resource](all []R) bool {
	for i, r := range all {
		taken := r.count().take()
		if !taken {
			Release(all[:i])
			return false
		}
	}
	return true
}

// Release undoes Take.
func Release[R Resource](all []R) {
	for _, r := range all {
		r.count().release()
	}
}

func (c *Count) take() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.free != nil && c.holds == 0 {
		return false
	}
	c.holds++
	return true
}

func (c *Count) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.holds--
	if c.free != nil && c.holds == 0 {
		_ = c.free() // the caller of Close has had its answer
	}
}
