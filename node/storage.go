package node

import (
	"fmt"
	"sync"

	"kvferry/kv"
)

// storage holds the memory of an engine in this process. Memory that the node allocated stays mapped
// until both the engine and all running callbacks have finished with it.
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
	s := &storage{layout: c.Layout, own: c.own(), regions: c.Memory, allocated: c.Memory == nil}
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

// pin keeps the memory mapped until unpin. It reports false if the storage is closed and unused.
func (s *storage) pin() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed && s.users == 0 {
		return false
	}
	s.users++
	return true
}

func (s *storage) unpin() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.users--
	s.unmapIfUnused()
}

// close declares that no provider or actor accesses the memory any more. It may be called again.
func (s *storage) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	s.unmapIfUnused()
}

func (s *storage) unmapIfUnused() {
	if s.closed && s.users == 0 && s.allocated {
		s.allocated = false
		for _, m := range s.regions {
			_ = m.Close() // fails only if the host program has already closed m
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
