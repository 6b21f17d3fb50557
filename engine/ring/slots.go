package ring

import (
	"slices"
	"time"

	"kvferry/internal/servername"
	"kvferry/messages"
	"kvferry/pairing/paths"
)

// Of returns the index of the ring among an engine's regions, and its slot size. The size is 0 if the engine
// has no ring.
func Of(regions []*messages.Region) (region uint32, slotBytes uint64) {
	if len(regions) == 0 {
		return 0, 0
	}
	return uint32(len(regions) - 1), regions[len(regions)-1].GetSlotBytes()
}

// slots shares out the ring of one engine among its peers. The ranks of a server usually stop together, so the
// shares are counted by server; see furtherMost.
type slots struct {
	engine  messages.Engine
	memory  paths.Memory
	scratch bool  // the engine has no ring, and the slots are only for test writes
	err     error // why there is no scratch memory
	region  uint32
	bytes   uint64   // of one slot
	count   int      // of all slots
	free    []uint64 // offsets; the last one was used most recently, and so is likeliest to be cached
	held    map[messages.Engine]int
	servers map[string]int // as held, by serverOf
	holders []string       // by slot: the server that took it last
	waiting []*claim       // those of test writes, and then the others; both oldest first
	refused int            // how many claims waited when take last found none; 0 once a claim is released
	takenAt time.Time      // of the last slot
}

// claim is one part's need for a slot.
type claim struct {
	peer   messages.Engine
	urgent bool   // it is for a test write, and goes before the others
	got    func() // is called when the part has its slot
	offset uint64
	holds  bool
}

// serverOf returns the name of an engine's server.
func serverOf(e messages.Engine) string { return servername.Of(e.Instance) }

func newSlots(engine messages.Engine, memory paths.Memory) *slots {
	s := &slots{engine: engine, memory: memory, held: map[messages.Engine]int{}, servers: map[string]int{}}
	s.region, s.bytes = Of(memory.Regions)
	s.divide(memory.Regions[s.region].GetBytes(), s.bytes)
	return s
}

func (s *slots) divide(bytes, slotBytes uint64) {
	s.bytes, s.count = slotBytes, int(bytes/slotBytes)
	s.holders = make([]string, s.count)
	for i := s.count - 1; i >= 0; i-- {
		s.free = append(s.free, uint64(i)*s.bytes)
	}
}

// enqueue lets a claim wait for a slot.
func (s *slots) enqueue(c *claim) {
	at := len(s.waiting)
	for c.urgent && at > 0 && !s.waiting[at-1].urgent {
		at--
	}
	s.waiting = slices.Insert(s.waiting, at, c)
}

// take removes and returns the next claim that may have a slot, or nil. Servers that hold no slot come first,
// then engines that hold none, and then the others. Each group keeps the order of waiting.
func (s *slots) take() *claim {
	if len(s.free) == 0 || len(s.waiting) == s.refused {
		return nil
	}
	further := s.count - len(s.free) - len(s.servers) // slots beyond the first of each server
	forAny, forFirst := furtherMost(s.count)
	i := slices.IndexFunc(s.waiting, func(c *claim) bool { return s.servers[serverOf(c.peer)] == 0 })
	if i < 0 && further < forFirst {
		i = slices.IndexFunc(s.waiting, func(c *claim) bool { return s.held[c.peer] == 0 })
	}
	if i < 0 && len(s.waiting) > 0 && further < forAny {
		i = 0
	}
	if i < 0 {
		s.refused = len(s.waiting)
		return nil
	}
	s.refused = 0
	c, last := s.waiting[i], len(s.free)-1
	s.waiting = slices.Delete(s.waiting, i, i+1)
	c.offset, c.holds, s.free = s.free[last], true, s.free[:last]
	s.held[c.peer]++
	server := serverOf(c.peer)
	s.servers[server]++
	s.holders[c.offset/s.bytes] = server
	return c
}

// release frees the slot of a claim, or withdraws a claim that still waits. It may be repeated.
func (s *slots) release(c *claim) {
	s.refused = 0
	if !c.holds {
		remove(&s.waiting, c)
		return
	}
	c.holds, s.free = false, append(s.free, c.offset)
	s.held[c.peer]--
	if s.held[c.peer] == 0 {
		delete(s.held, c.peer)
	}
	server := serverOf(c.peer)
	s.servers[server]--
	if s.servers[server] == 0 {
		delete(s.servers, server)
	}
}

func remove[T comparable](from *[]T, x T) {
	if i := slices.Index(*from, x); i >= 0 {
		*from = slices.Delete(*from, i, i+1)
	}
}
