package observe

import (
	"cmp"
	"math"
	"slices"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/messages"
)

// SelectRooms chooses the live rooms of a query. It skips an ended room that only waits for its caller to
// free the pages.
func SelectRooms(q status.RoomQuery) engine.Selection {
	compare, limit := matcher(q.ID), q.Limit
	if q.ID != "" {
		limit = math.MaxInt // the closest match may be the newest
	}
	return engine.Selection{Limit: limit, Match: func(id messages.RoomID, l engine.Label, h engine.Holder) bool {
		return h != engine.HeldByCaller && compare(id, l) != noMatch
	}}
}

// Rooms lists the live rooms of a node's engines, oldest first and up to the query's limit, and then the ended rooms.
func Rooms(node string, now time.Time, engines []*engine.Inspection, ended []*engine.Report, q status.RoomQuery) status.Rooms {
	list := status.Rooms{Rooms: []status.Room{}}
	var live []*engine.Report
	for _, in := range engines {
		list.Omitted += in.Omitted
		for _, l := range in.Requests {
			live = append(live, &l.Report)
		}
	}
	isFarther := farther(q.ID, slices.Concat(live, ended))
	live = slices.DeleteFunc(live, isFarther)
	slices.SortStableFunc(live, func(a, b *engine.Report) int { return a.Called.Compare(b.Called) })
	list.Omitted += max(0, len(live)-q.Limit)
	type side struct {
		engine messages.Engine
		room   messages.RoomID
		called time.Time // a second use of the number is another entry
	}
	listed := map[side]bool{} // a failed room is in both lists until it releases its pages
	for _, r := range live[:min(len(live), q.Limit)] {
		listed[side{r.Engine, r.Room, r.Called}] = true
		list.Rooms = append(list.Rooms, roomOf(node, now, r))
	}
	for _, r := range ended {
		if !listed[side{r.Engine, r.Room, r.Called}] && !isFarther(r) {
			list.Rooms = append(list.Rooms, roomOf(node, now, r))
		}
	}
	return list
}

// Role returns the name of a side.
func Role(prefill bool) string {
	if prefill {
		return status.Prefill
	}
	return status.Decode
}

func roomOf(node string, now time.Time, r *engine.Report) status.Room {
	took, last := r.Split(now)
	room := status.Room{
		Room: r.Room.Room, Attempt: r.Room.Attempt, RequestID: r.RequestID,
		Node: node, Role: Role(r.Prefill), Instance: r.Engine.Instance, Rank: r.Engine.ShortRank(), Peer: r.Peer,
		Tokens: r.Tokens, Prefix: r.Prefix, Pages: r.Pages, Bytes: r.Bytes, Checksums: r.Check,
		Started: r.Called, Stage: last.String(), WaitsFor: r.WaitsFor, Excused: r.Excused, Cause: causeOf(r),
	}
	if r.Outcome.GetComplete() {
		room.Outcome = status.Complete
	} else if r.Outcome != nil {
		room.Outcome = status.Failed
	}
	var whole time.Duration
	for _, s := range r.Through(last) {
		whole += took[s]
		room.Stages = append(room.Stages, status.Stage{Name: s.String(), Seconds: took[s].Seconds()})
	}
	if r.Summarizes() {
		room.Summary = &status.Summary{
			Queue: took[engine.StageQueue].Seconds(), Decode: took[engine.StagePeer].Seconds(),
			Model: took[engine.StageCompute].Seconds(), Added: engine.Added(took).Seconds(),
		}
	}
	room.Seconds, room.Steps = whole.Seconds(), stepsOf(r, room.Outcome)
	return room
}

const grantedStep = "granted by decode"

func stepsOf(r *engine.Report, outcome string) (steps []status.Step) {
	add := func(at time.Time, text string) {
		if !at.IsZero() { // a grant can arrive before the engine opens the room; it is then shown at 0 s
			steps = append(steps, status.Step{Seconds: max(0, at.Sub(r.Called).Seconds()), Text: text})
		}
	}
	add(r.Called, "opened")
	if r.Placed.After(r.Called) {
		add(r.Placed, "got its pages")
	}
	if r.Prefill {
		add(r.Begun, "the model began")
		if !r.FirstChunk.Equal(r.Computed) {
			add(r.FirstChunk, "first chunk computed")
		}
		add(r.Computed, "last chunk computed")
		add(r.Met, grantedStep)
		add(r.Moving, "first write posted")
		add(r.Landed, "all writes landed")
	} else {
		add(r.Met, "prefill has the request")
		add(r.Moving, "first data arrived")
		add(r.Landed, "all data arrived")
	}
	add(r.Ended, outcome)
	slices.SortStableFunc(steps, func(a, b status.Step) int { return cmp.Compare(a.Seconds, b.Seconds) })
	return steps
}

// causeOf returns why a room failed, or nil if it has not.
func causeOf(r *engine.Report) *status.Cause {
	if r.Outcome == nil || r.Outcome.GetComplete() {
		return nil
	}
	c := r.Outcome.GetCause()
	return &status.Cause{Kind: c.GetKind().Name(), Class: r.Class(), Code: c.GetCode(), Text: c.GetText(), Origin: c.GetOrigin()}
}
