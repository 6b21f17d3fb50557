package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap"

	decide "kvferry/engine"
	"kvferry/internal/hold"
	"kvferry/kv"
)

// storage is the memory of an engine in this process, as its callbacks see it.
type storage struct {
	layout    *Layout
	own       *kv.Engine
	regions   []*Memory
	allocated bool // by the node
	ownPages  bool

	mu     sync.Mutex
	owned  *decide.Memory // nil until the engine is attached
	users  int
	closed bool
}

// uses has the *use of each *storage of this process that is pinned, also after its engine has stopped.
var uses sync.Map

// use is a time for which a storage stays pinned.
type use struct {
	owned *decide.Memory // nil during the attach
	ended chan struct{}
}

// newStorage returns the storage for a resolved config, and allocates memory if the config has none.
func newStorage(c *EngineConfig) (*storage, error) {
	s := &storage{layout: c.Layout, own: c.own(), regions: slices.Clone(c.Memory), allocated: c.Memory == nil, ownPages: c.OwnPages != nil}
	for i, size := range s.own.RegionBytes[len(c.Memory):] {
		m, err := NewMemory(fmt.Sprintf("%s-%d", c.Instance, i), size)
		if err != nil {
			s.close()
			return nil, err
		}
		s.regions = append(s.regions, m)
	}
	return s, nil
}

// pin keeps the memory mapped until unpin. It reports false if the storage or its memory is closed and unused.
func (s *storage) pin() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	isHeld := s.users > 0
	if !isHeld && !s.closed {
		isHeld = hold.Take(s.regions)
	}
	if !isHeld {
		return false
	}
	if s.users == 0 {
		uses.Store(s, &use{owned: s.owned, ended: make(chan struct{})})
	}
	s.users++
	return true
}

func (s *storage) unpin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.users--
	if s.users == 0 {
		hold.Release(s.regions)
		last, _ := uses.LoadAndDelete(s)
		close(last.(*use).ended)
	}
}

// takeOver waits until no callback of an earlier engine uses the bytes that s has just been given. Otherwise
// the new engine would give out that callback's pages. Between engines with OwnPages, the host's allocator prevents that.
func (n *Node) takeOver(ctx context.Context, s *storage, owned *decide.Memory) error {
	for key, value := range uses.Range {
		earlier, callbacks := key.(*storage), value.(*use)
		if callbacks.owned == nil || s.ownPages && earlier.ownPages {
			continue
		}
		conflict := owned.Conflict(callbacks.owned)
		if conflict == nil {
			continue
		}
		n.env.Log.Warn("an attach waits until the calls of Transfer on a stopped engine have returned", zap.Error(conflict))
		select {
		case <-callbacks.ended:
		case <-ctx.Done():
			return fmt.Errorf("%w: a call of Transfer on that engine has not returned: %w", conflict, context.Cause(ctx))
		case <-n.done:
			return n.Err()
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.owned = owned
	return nil
}

// close ends the storage, and closes the memory if the node has allocated it. It may be called again.
func (s *storage) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.allocated {
		for _, m := range s.regions {
			_ = m.Close() // takes effect later if m is held
		}
	}
}

// closeStorage closes one storage and forgets it.
func (n *Node) closeStorage(s *storage) {
	n.storages.Delete(s)
	s.close()
}

// bytes returns a part of a region, or nil for device memory.
func (s *storage) bytes(region uint32, offset, size uint64) []byte {
	all := s.regions[region].Bytes()
	if all == nil {
		return nil
	}
	return all[offset : offset+size : offset+size]
}

// checkOpen refuses memory on which Close was called.
func checkOpen(regions []*Memory) error {
	for i, m := range regions {
		if m != nil && hold.IsClosed(m) {
			return fmt.Errorf("memory[%d]: got %q, which is closed, want open memory", i, m.Name())
		}
	}
	return nil
}

var errClosedMeanwhile = errors.New("memory: got a region that was closed during the call, want open memory")

// holdMemory keeps an engine's regions mapped for the actors and providers, until release or until they have stopped.
func (t *tree) holdMemory(regions []*Memory) (release func(), err error) {
	held := slices.Clone(regions)
	taken := hold.Take(held)
	if !taken {
		return nil, errClosedMeanwhile
	}
	release = sync.OnceFunc(func() {
		hold.Release(held)
		t.releases.Delete(&held)
	})
	t.releases.Store(&held, release)
	if t.hasStopped.Load() { // no actor will ever see the regions
		release()
	}
	return release, nil
}
