// Package turns decides which room uses a link next. If rooms shared it evenly, all would end with the last.
//
// The rooms between two engines form a lane, and lanes take turns evenly. They may have different cards, and each holds slots of
// a ring, so none may wait for the backlog of another. Within a lane:
//
//  1. Rooms go in the order of their arrival at prefill, which is the same on all its ranks.
//  2. A room overtakes those that have several times as many bytes left.
//  3. The oldest room still gets a fixed share of the turns, so none starves.
//  4. A room that cannot move is passed over.
package turns

import (
	"slices"
	"sort"
)

const (
	// shorterBy is how many times less a room must have left to overtake. A room that has merely begun first on one rank does not.
	shorterBy = 2

	// oldestEvery gives the oldest room one turn in so many. No room then waits more than that many times as long as in strict order.
	oldestEvery = 3
)

// Priority is what the rule knows of a write. Those with the zero Priority have a lane of their own, in which their rooms take turns evenly.
type Priority struct {
	Lane    Lane
	Arrival uint64 // the room's number among the requests of its engine
	Left    uint64 // the bytes of this write, and of all that follow it under its grant
}

// Lane names the writes that are ordered among each other.
type Lane struct {
	From, To uint64 // the incarnations of the engines
	Ring     bool   // the writes hold slots of a ring
}

// Insert adds a room to a list in the order of arrival, behind those that have arrived with it.
func Insert[T any](rooms []T, room T, priority func(T) Priority) []T {
	arrival := priority(room).Arrival
	at := sort.Search(len(rooms), func(i int) bool { return priority(rooms[i]).Arrival > arrival })
	return slices.Insert(rooms, at, room)
}

// Pick returns the room of such a list that has the next turn, or nil if none can move. used counts the lane's earlier turns.
func Pick[T any](rooms []*T, used uint64, priority func(*T) Priority, canMove func(*T) bool) *T {
	oldest := slices.IndexFunc(rooms, canMove)
	if oldest < 0 {
		return nil
	}
	picked := rooms[oldest]
	if used%oldestEvery == oldestEvery-1 {
		return picked
	}
	short := priority(picked).Left / shorterBy
	for _, room := range rooms[oldest+1:] {
		if left := priority(room).Left; left < short && canMove(room) {
			picked = room
			short = left / shorterBy
		}
	}
	return picked
}
