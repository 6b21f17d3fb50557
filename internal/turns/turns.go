// Package turns decides which room uses a link next. If rooms shared it evenly, all would end with the last.
//
// The rooms between two engines form a lane, and lanes take turns evenly. They may have different cards, and each holds slots of
// a ring, so none may wait for the backlog of another. Within a lane:
//
//  1. Rooms go in the order of their arrival at prefill, which is the same on all its ranks.
//  2. A room overtakes those that have more than twice as many bytes left.
//  3. Rooms that arrive much later than the oldest overtake only in a small share of the turns, so none starves.
//  4. A room that cannot move is passed over.
package turns

import (
	"slices"
	"sort"
	"time"
)

const (
	// shorterBy is how many times less a room must have left to overtake. A room that has merely begun first on one rank does not.
	shorterBy = 2

	// lateAfter is how long after the oldest room another may arrive, and still overtake in every turn. It exceeds the time
	// that a few long prompts need on a slow link that keeps up. Short prompts can delay a backlog by as much, and then by
	// their share of the turns. So SGLang's limit of 300 s covers a backlog of 200 s.
	lateAfter = time.Minute

	// lateEvery leaves later rooms one turn in so many, or an even share if the lane has fewer rooms. With more, clients that
	// keep sending short prompts would hold up the long ones in a backlog until they fail.
	lateEvery = 8
)

// Priority is what the rule knows of a write. Those with the zero Priority have a lane of their own, in which their rooms take turns evenly.
type Priority struct {
	Lane    Lane
	Arrival time.Time // of the room's request; no two of one engine are equal
	Left    uint64    // the bytes of its grant that had not landed when the room posted it
}

// Lane names the writes that are ordered among each other.
type Lane struct {
	From, To uint64 // the incarnations of the engines
	Ring     bool   // the writes hold slots of a ring
}

// Insert adds a room to a list in the order of arrival, behind those that have arrived with it.
func Insert[T any](rooms []T, room T, priority func(T) Priority) []T {
	return slices.Insert(rooms, arrivedBy(rooms, priority(room).Arrival, priority), room)
}

// Pick returns the room of such a list that has the next turn, or nil if none can move. used counts the lane's earlier turns.
func Pick[T any](rooms []*T, used uint64, priority func(*T) Priority, canMove func(*T) bool) *T {
	oldest := slices.IndexFunc(rooms, canMove)
	if oldest < 0 {
		return nil
	}
	picked := rooms[oldest]
	rivals := rooms[oldest+1:]
	if used%uint64(min(len(rooms), lateEvery)) != 0 {
		rivals = rivals[:arrivedBy(rivals, priority(picked).Arrival.Add(lateAfter), priority)]
	}
	short := priority(picked).Left / shorterBy
	for _, room := range rivals {
		if left := priority(room).Left; left < short && canMove(room) {
			picked = room
			short = left / shorterBy
		}
	}
	return picked
}

// arrivedBy counts the rooms that have arrived by a time.
func arrivedBy[T any](rooms []T, at time.Time, priority func(T) Priority) int {
	return sort.Search(len(rooms), func(i int) bool { return priority(rooms[i]).Arrival.After(at) })
}
