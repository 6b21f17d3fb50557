package rdma

import "slices"

// RoundRobin is a queue in which tags take turns, so that one tag's backlog does not delay the
// others. Items of one tag keep their order. The zero value is an empty queue. It is not safe
// for concurrent use.
//
// Invariant: tags lists each key of waiting once, and no list in waiting is empty.
type RoundRobin[T any] struct {
	tags    []Tag
	waiting map[Tag][]T
	n       int
}

// Len returns the number of queued items.
func (q *RoundRobin[T]) Len() int { return q.n }

// Push appends to the tag's list.
func (q *RoundRobin[T]) Push(tag Tag, v T) {
	if q.waiting == nil {
		q.waiting = map[Tag][]T{}
	}
	if len(q.waiting[tag]) == 0 {
		q.tags = append(q.tags, tag)
	}
	q.waiting[tag] = append(q.waiting[tag], v)
	q.n++
}

// Front returns the first item of the current tag, or false if the queue is empty.
func (q *RoundRobin[T]) Front() (v T, ok bool) {
	if len(q.tags) == 0 {
		return v, false
	}
	return q.waiting[q.tags[0]][0], true
}

// Rotate passes the turn to the next tag without removing an item.
func (q *RoundRobin[T]) Rotate() {
	if len(q.tags) > 1 {
		q.tags = append(q.tags[1:], q.tags[0])
	}
}

// Pop removes the front item and passes the turn to the next tag.
func (q *RoundRobin[T]) Pop() {
	tag := q.tags[0]
	q.n--
	list := q.waiting[tag]
	var zero T
	list[0] = zero // let the garbage collector free it
	if list = list[1:]; len(list) == 0 {
		delete(q.waiting, tag)
		q.tags = q.tags[1:]
		return
	}
	q.waiting[tag] = list
	q.Rotate()
}

// Drop removes and returns all items of a tag.
func (q *RoundRobin[T]) Drop(tag Tag) []T {
	dropped := q.waiting[tag]
	if len(dropped) == 0 {
		return nil
	}
	delete(q.waiting, tag)
	q.tags = slices.DeleteFunc(q.tags, func(t Tag) bool { return t == tag })
	q.n -= len(dropped)
	return dropped
}

// DropAll removes and returns all items, tag by tag.
func (q *RoundRobin[T]) DropAll() []T {
	all := make([]T, 0, q.n)
	for _, tag := range q.tags {
		all = append(all, q.waiting[tag]...)
	}
	*q = RoundRobin[T]{}
	return all
}
