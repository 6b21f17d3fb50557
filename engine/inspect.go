package engine

import (
	"cmp"
	"slices"
	"time"

	"kvferry/kv"
	"kvferry/messages"
)

// Inspection is a snapshot of an engine for operators. It shares no mutable memory with the Machine.
type Inspection struct {
	Engine          messages.Engine
	Prefill         bool
	Model, Revision string
	Addresses       []string  // the addresses by which requests name the instance; the actor sets this field
	Software        string    // the serving engine's name and version; the actor sets this field
	Starved         bool      // see Starved
	Heard           time.Time // the latest sign of life; zero if the engine gives none

	Rooms, Queued int            // the number of requests that have no result yet, with a room (Rooms) and without a room (Queued)
	Oldest        time.Time      // when the oldest request that has no result yet was made; zero if there is none
	InFlight      map[string]int // the number of requests without a result, by the instance on the other side

	PagesTotal, PagesHeld, PagesQuarantined int

	Requests []*Live // the requests that the Selection matches, oldest first
	Omitted  int     // matching requests beyond Selection.Limit
}

// First reports whether the engine is the first rank of its DP group.
func (in *Inspection) First() bool { return isFirst(in.Engine.Rank) }

// Live is a request that is open or still holds pages.
type Live struct {
	Report
	Holder Holder
	Tables []kv.PoolTable // the pages that the request holds
	// Running is set while the request's room has an actor. Live.Add then fills in the room's progress.
	Running bool
}

// Holder names what keeps a request's pages from being reused. The Holder is empty if the request has no
// pages.
type Holder string

// The holders of pages.
const (
	HeldByRoom       Holder = "room"
	HeldByCaller     Holder = "caller"
	HeldByQuarantine Holder = "quarantine"
)

// Selection chooses the requests that an Inspection lists. The zero value chooses no request.
type Selection struct {
	Match func(messages.RoomID, Label, Holder) bool
	Limit int
}

// RoomView is what only a running Room knows about its request.
type RoomView struct {
	times    roomTimes
	bytes    uint64
	waitsFor string
}

// View returns the room's current progress.
func (r *Room) View() RoomView { return RoomView{r.times, r.payload(), r.machine.WaitsFor()} }

// Add completes a Live with the view of its room. The Machine's own reason for a wait is more specific
// than the room's reason, so the Machine's reason takes precedence.
func (l *Live) Add(v RoomView) {
	l.roomTimes, l.Bytes, l.WaitsFor = v.times, v.bytes, cmp.Or(l.WaitsFor, v.waitsFor)
}

// Inspect returns a snapshot. It changes nothing.
func (m *Machine) Inspect(s Selection) *Inspection {
	h := m.Holding()
	in := &Inspection{
		Engine: m.self, Prefill: m.prefill, Model: m.config.Layout.Model.ID, Revision: m.config.Layout.Model.Revision,
		Queued: h.Waiting, Starved: m.lacksPages(), Heard: m.heard, InFlight: map[string]int{},
		PagesTotal: int(h.PagesTotal), PagesHeld: int(h.PagesTotal - h.PagesFree), PagesQuarantined: h.Quarantined,
	}
	var chosen []*request
	for q := range m.everyRequest {
		if !q.ended {
			in.Oldest = earliest(in.Oldest, q.since)
			in.InFlight[m.peerOf(q)]++
			if q.room != nil {
				in.Rooms++
			}
		}
		if s.Match != nil && s.Match(q.id, q.label, m.holderOf(q)) {
			chosen = append(chosen, q)
		}
	}
	if m.prefill {
		in.PagesHeld = m.kind.sourcePages()
	}
	slices.SortFunc(chosen, func(a, b *request) int {
		return cmp.Or(a.since.Compare(b.since), compareIDs(a.id, b.id), cmp.Compare(a.handle, b.handle))
	})
	in.Omitted = max(0, len(chosen)-s.Limit)
	for _, q := range chosen[:len(chosen)-in.Omitted] {
		in.Requests = append(in.Requests, m.live(q))
	}
	return in
}

// everyRequest yields the requests, including requests inherited from an earlier attachment. A grant can
// open a room before the room's caller comes. For such a room, everyRequest yields a stand-in request.
func (m *Machine) everyRequest(yield func(*request) bool) {
	for _, q := range m.requests {
		if !yield(q) {
			return
		}
	}
	for _, q := range m.handles {
		if m.inherited(q) && !yield(q) {
			return
		}
	}
	for _, r := range m.Rooms {
		if r.request == nil && r.Outcome == nil && m.requests[r.ID] == nil && !yield(&request{id: r.ID, since: r.since, room: r}) {
			return
		}
	}
}

// heldBy returns the pages of a request. An inherited request has no placement in q.at, so its pages
// come from q.owns.
func (m *Machine) heldBy(q *request) kv.Placement {
	if len(q.at.Tables) > 0 {
		return q.at
	}
	return kv.Placement{Tables: slices.DeleteFunc(slices.Clone(q.owns), func(t kv.PoolTable) bool { return t.Window == SlotsWindow })}
}

func (m *Machine) holderOf(q *request) Holder {
	switch {
	case !q.taken && (q.freed || PagesOf(m.heldBy(q)) == 0):
		return ""
	case q.released && q.ended:
		return HeldByCaller
	case q.quarantined && !q.released:
		return HeldByQuarantine
	}
	return HeldByRoom
}

func (m *Machine) live(q *request) *Live {
	l := &Live{Report: *m.reportOf(q), Holder: m.holderOf(q), Running: q.room != nil && !q.room.Closed}
	if !q.ended && m.requests[q.id] == nil { // q is a stand-in from everyRequest: no caller has opened the room, so q has no pages yet
		l.Placed = time.Time{}
	}
	if at := m.heldBy(q); l.Holder != "" {
		l.Tables, l.Pages = slices.Clone(at.Tables), PagesOf(at) // page lists only grow, so they can be shared
	}
	switch {
	case l.Holder == HeldByCaller:
		l.WaitsFor = "the caller to free the pages"
	case l.Holder == HeldByQuarantine:
		l.WaitsFor = "a grant that cannot be closed yet: " + q.quarantine
	case q.room == nil && q.ended:
		l.Placed = l.Called // an inherited request has its pages from the start
		l.WaitsFor = "the writes of an earlier attachment to stop"
	case q.room != nil && !l.Running:
		l.WaitsFor = "its writes and grants to end"
	default:
		l.WaitsFor = m.kind.waitsFor(q)
	}
	return l
}
