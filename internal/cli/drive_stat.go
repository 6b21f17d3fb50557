package cli

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"

	"kvferry/messages"
)

// id is the attempt that a command is about.
func (c *driveCommand) id() messages.RoomID {
	return messages.RoomID{Room: c.Room, Attempt: c.Attempt}
}

// stat tells what the process holds, for tests that look for leaks. The collection
// before it gives memory back to the system: what is left is in use.
func (d *driver) stat() {
	e := &driveEvent{Event: eventStat, Members: len(d.node.Members())}
	d.legsMu.Lock()
	e.Open = len(d.legs)
	d.legsMu.Unlock()
	if e.Open == 0 { // and none is opened before the next command
		found := d.pages.sweep(d.decode != nil)
		e.WrongBytes, e.FirstWrong = found.bytes, found.first
	}
	debug.FreeOSMemory()
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(heap)
	e.Goroutines, e.Heap = runtime.NumGoroutine(), heap[0].Value.Uint64()
	d.tell(e)
}
