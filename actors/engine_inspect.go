package actors

import (
	"cmp"
	"slices"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors/observe"
	"kvferry/engine"
	"kvferry/messages"
)

// inspection is an observe.Inspect that waits for the views of running rooms.
type inspection struct {
	*observe.Inspect
	result  *engine.Inspection
	pending map[messages.RoomID]*engine.Live
}

type (
	// viewRoom asks a room's actor for its progress.
	viewRoom struct{}
	// ringsViewed answers InspectRings.
	ringsViewed struct {
		inspection *inspection
		waitsFor   map[messages.RoomID]string
	}
	// roomViewed answers viewRoom.
	roomViewed struct {
		room messages.RoomID
		view engine.RoomView
	}
)

func (e *Engine) onInspect(c actor.Context, m *observe.Inspect) {
	in := &inspection{Inspect: m, result: e.machine.Inspect(m.Selection), pending: map[messages.RoomID]*engine.Live{}}
	if e.Own != nil {
		in.result.Addresses, in.result.Software = e.Own.Addresses, e.Own.Software
	}
	for _, live := range in.result.Requests {
		if pid := e.running[live.Room]; live.Running && pid != nil {
			in.pending[live.Room] = live
		}
	}
	if !in.answer() {
		e.inspections = append(e.inspections, in)
		root, self := e.Env.System.Root, c.Self()
		c.Send(e.Transport, &InspectRings{Engine: e.Self, Reply: func(waitsFor map[messages.RoomID]string) {
			root.Send(self, &ringsViewed{in, waitsFor})
		}})
	}
}

// onRingsViewed asks the rooms for their views. A wait for a ring is more specific than a room's own reason.
func (e *Engine) onRingsViewed(c actor.Context, m *ringsViewed) {
	if len(m.inspection.pending) == 0 { // it has been answered, and its result belongs to the caller
		return
	}
	for _, live := range m.inspection.result.Requests {
		if pid := e.running[live.Room]; m.inspection.pending[live.Room] == live && pid != nil {
			live.WaitsFor = cmp.Or(live.WaitsFor, m.waitsFor[live.Room])
			c.Send(pid, viewRoom{})
		}
	}
}

// onRoomViewed gives a room's view to the inspections that wait for it. The view is nil if the room has exited.
func (e *Engine) onRoomViewed(id messages.RoomID, view *engine.RoomView) {
	e.inspections = slices.DeleteFunc(e.inspections, func(in *inspection) bool {
		if live := in.pending[id]; live != nil && view != nil {
			live.Add(*view)
		} else if live != nil {
			in.result.Requests = slices.DeleteFunc(in.result.Requests, func(l *engine.Live) bool { return l == live })
		}
		delete(in.pending, id)
		return in.answer()
	})
}

// answer replies if no view is pending, and reports whether it did.
func (in *inspection) answer() bool {
	if len(in.pending) == 0 {
		in.Reply(in.result)
	}
	return len(in.pending) == 0
}
