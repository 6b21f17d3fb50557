package engine

import (
	"cmp"
	"slices"
	"time"
)

// agenda lists the requests that have a time for their next review, the earliest first. No two of them have the same room.
type agenda []*request

// set changes the time of a request. The zero time removes it.
func (a *agenda) set(q *request, at time.Time) {
	switch {
	case q.reviewAt.IsZero():
	case (*a)[0] == q: // the usual case, which needs no copy
		(*a)[0], *a = nil, (*a)[1:]
	default:
		i := a.place(q)
		*a = slices.Delete(*a, i, i+1)
	}
	q.reviewAt = at
	if !at.IsZero() {
		*a = slices.Insert(*a, a.place(q), q)
	}
}

func (a agenda) place(q *request) int {
	i, _ := slices.BinarySearchFunc(a, q, func(a, b *request) int { return cmp.Or(a.reviewAt.Compare(b.reviewAt), compareIDs(a.id, b.id)) })
	return i
}
