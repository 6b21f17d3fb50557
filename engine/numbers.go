package engine

import "time"

// numbers remembers the room numbers of ended requests. It keeps the number of a failed room for the longest time limit
// seen so far, because the other half of its request may come until then. Other numbers stay for completeRemembered at most.
type numbers struct {
	ended  numberSet
	failed numberSet
	keep   time.Duration
}

// used reports whether a number is remembered. limit is the new request's time limit.
func (n *numbers) used(now time.Time, number uint64, limit time.Duration) bool {
	n.keep = max(n.keep, limit)
	n.ended.expire(now, min(n.keep, completeRemembered), numbersMost)
	n.failed.expire(now, n.keep, failedNumbersMost)
	return n.ended.has(number) || n.failed.has(number)
}

func (n *numbers) addComplete(now time.Time, number uint64) { n.ended.add(now, number) }

func (n *numbers) addFailed(now time.Time, number uint64) {
	n.ended.add(now, number)
	n.failed.add(now, number)
}

// numberSet holds room numbers by age.
//
// Invariant: numberSet.order lists each key of numberSet.by once, oldest first.
type numberSet struct {
	by    map[uint64]time.Time // when the room ended
	order []uint64
}

func (s *numberSet) has(number uint64) bool {
	_, ok := s.by[number]
	return ok
}

func (s *numberSet) add(now time.Time, number uint64) {
	if s.by == nil {
		s.by = map[uint64]time.Time{}
	}
	s.by[number] = now
	s.order = append(s.order, number)
}

// expire leaves fewer than most numbers, all younger than keep.
func (s *numberSet) expire(now time.Time, keep time.Duration, most int) {
	for len(s.order) > 0 && (now.Sub(s.by[s.order[0]]) >= keep || len(s.order) >= most) {
		delete(s.by, s.order[0])
		s.order = s.order[1:]
	}
}
