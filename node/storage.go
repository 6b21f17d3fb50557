package node

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"kvferry/internal/base/hold"
	"kvferry/kv"
)

// storage is the memory of an engine in this process, as its callbacks see it.
type storage struct {
	layout    *Layout
	own       *kv.Engine
	regions   []*Memory
	allocated bool // by the node

	mu     sync.Mutex
	users  int
	closed bool
}

// newStorage returns the storage for a resolved config, and allocates memory if the config has none.
func newStorage(c *EngineConfig) (*storage, error) {
	s := &storage{layout: c.Layout, own: c.own(), regions: slices.Clone(c.Memory), allocated: c.Memory == nil}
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
	if isHeld {
		s.users++
	}
	return isHeld
}

func (s *storage) unpin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.users--
	if s.users == 0 {
		hold.Release(s.regions)
	}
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
