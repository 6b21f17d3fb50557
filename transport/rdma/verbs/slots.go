package verbs

// slots assigns each grant a 32-bit immediate, made of a slot index and the slot's epoch. Slots
// are reused in FIFO order, after the delay that slotsSpare sets. Provider.mu guards it.
type slots struct {
	entries []slot
	free    []uint32 // oldest first
}

type slot struct {
	grant *grant // nil: free
	epoch uint32
}

// take assigns an immediate to a grant, or reports false if all slots are in use.
func (s *slots) take(g *grant) (immediate uint32, ok bool) {
	i := uint32(len(s.entries))
	switch {
	case len(s.free) <= slotsSpare && i < 1<<slotBits:
		s.entries = append(s.entries, slot{})
	case len(s.free) == 0:
		return 0, false
	default:
		i = s.free[0]
		s.free = s.free[1:]
	}
	s.entries[i].grant = g
	return s.entries[i].epoch<<slotBits | i, true
}

// find returns the grant of an immediate, or nil if it was released.
func (s *slots) find(immediate uint32) *grant {
	i, epoch := immediate&(1<<slotBits-1), immediate>>slotBits
	if int(i) >= len(s.entries) || s.entries[i].epoch != epoch {
		return nil
	}
	return s.entries[i].grant
}

// release frees a slot and advances its epoch.
func (s *slots) release(immediate uint32) {
	i := immediate & (1<<slotBits - 1)
	x := &s.entries[i]
	x.grant, x.epoch = nil, (x.epoch+1)&(1<<epochBits-1)
	s.free = append(s.free, i)
}
