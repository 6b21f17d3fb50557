package engine

import "time"

// numbers remembers the room numbers of ended requests. It keeps each number for the longest time limit
// seen so far, because the other side may still send messages about the room until such a limit has
// passed.
//
// Invariant: numbers.order lists each key of numbers.by once, oldest first.
type numbers struct {
	by    map[uint64]time.Time // when the room ended
	order []uint64
	keep  time.Duration
}

// used reports whether a number is remembered. limit is the new request's time limit.
func (n *numbers) used(now time.Time, number uint64, limit time.Duration) bool {
	n.keep = max(n.keep, limit)
	for len(n.order) > 0 && (now.Sub(n.by[n.order[0]]) >= n.keep || len(n.order) >= numbersMost) {
		delete(n.by, n.order[0])
		n.order = n.order[1:]
	}
	_, used := n.by[number]
	return used
}

// add remembers the number of a request that has ended.
func (n *numbers) add(now time.Time, number uint64) {
	if n.by == nil {
		n.by = map[uint64]time.Time{}
	}
	n.by[number] = now
	n.order = append(n.order, number)
}
