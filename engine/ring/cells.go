package ring

import (
	"kvferry/engine/packing"
	"kvferry/kv"
	"kvferry/messages"
)

// A test write is a part that carries random bytes from the device of one engine to that of another, as a direct write
// would. It belongs to the flow of a write that waits for it, and so needs no rules of its own for slots, grants
// and fences. Each slot has a cell in the engine's probe region, which is taken and freed with it.
//
//	sender:   Stamp the slot, order the slot scattered to its cell, Move the cell
//	receiver: order the cell gathered to its slot, Read the slot, compare
//
// An engine without a ring gets scratch memory, whose slots are their own cells.

// cell returns where the test write of a slot lies, and its region.
func (s *slots) cell(c *claim) (kv.Place, *messages.Region) {
	if s.scratch {
		return kv.Place{Offset: c.offset}, s.memory.Regions[0]
	}
	return kv.Place{Region: s.region - 1, Offset: c.offset / s.bytes * TestWriteBytes}, s.memory.Regions[s.region-1]
}

// orderCell orders a copy between a slot and its cell.
func (c *core) orderCell(s *slots, held *claim, room messages.RoomID, scatter bool, n int, done func(error)) {
	at, _ := s.cell(held)
	c.give(Order{Engine: s.engine, Room: room, Scatter: scatter, Offset: held.offset, Bytes: uint64(n), Table: packing.RowTable(at, uint64(n))}, done)
}

// slotsFor returns the slots for the test writes of an engine. Those of new scratch memory come with Scratch.
func (c *core) slotsFor(e messages.Engine) *slots {
	s := c.slotsOf(e)
	if s == nil {
		s = &slots{engine: e, scratch: true, held: map[messages.Engine]int{}, servers: map[string]int{}}
		c.rings = append(c.rings, s)
		c.emit(NeedScratch{e})
	}
	return s
}

// onScratch hands out scratch memory. If there is none, its slots are handed out too, and their test writes fail.
func (c *core) onScratch(ev Scratch) {
	if s := c.slotsOf(ev.Engine); s != nil {
		s.memory.Regions, s.err = []*messages.Region{ev.Region}, ev.Err
		s.divide(ScratchBytes, TestWriteBytes)
	}
}
