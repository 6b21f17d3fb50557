package turns

import "slices"

// Queue holds items of type T for the rooms that K names. The zero value is empty. It is not safe for concurrent use.
//
// A Push may change whose turn it is. So the methods that follow Next take its result, and never act on another room.
//
// Invariant: no backlog and no lane is empty.
type Queue[K comparable, T any] struct {
	lanes    []*lane[K, T] // in the order of their turns
	backlogs map[key[K]]*Backlog[K, T]
	items    int
	held     int // backlogs
}

type key[K comparable] struct {
	lane Lane
	room K
}

type lane[K comparable, T any] struct {
	name     Lane
	backlogs []*Backlog[K, T] // see Insert
	used     uint64           // see Pick
}

// Backlog holds the items of one room in one lane, in the order of their pushes.
type Backlog[K comparable, T any] struct {
	lane  *lane[K, T]
	room  K
	items []item[T]
	held  bool
}

type item[T any] struct {
	priority Priority
	value    T
}

// First returns the oldest item.
func (b *Backlog[K, T]) First() T { return b.items[0].value }

func (b *Backlog[K, T]) priority() Priority { return b.items[0].priority }
func (b *Backlog[K, T]) canMove() bool      { return !b.held }

// Len returns the number of items.
func (q *Queue[K, T]) Len() int { return q.items }

// Push adds an item.
func (q *Queue[K, T]) Push(room K, p Priority, value T) {
	q.items++
	k := key[K]{p.Lane, room}
	if b := q.backlogs[k]; b != nil {
		b.items = append(b.items, item[T]{p, value})
		return
	}
	if q.backlogs == nil {
		q.backlogs = map[key[K]]*Backlog[K, T]{}
	}
	b := &Backlog[K, T]{lane: q.laneOf(p.Lane), room: room, items: []item[T]{{p, value}}}
	q.backlogs[k] = b
	b.lane.backlogs = Insert(b.lane.backlogs, b, (*Backlog[K, T]).priority)
}

func (q *Queue[K, T]) laneOf(name Lane) *lane[K, T] {
	for _, l := range q.lanes {
		if l.name == name {
			return l
		}
	}
	l := &lane[K, T]{name: name}
	q.lanes = append(q.lanes, l)
	return l
}

// HasNext reports whether Next would return a backlog.
func (q *Queue[K, T]) HasNext() bool { return len(q.backlogs) > q.held }

// Next returns the backlog whose turn it is, or nil. It changes nothing.
func (q *Queue[K, T]) Next() *Backlog[K, T] {
	for _, l := range q.lanes {
		if b := Pick(l.backlogs, l.used, (*Backlog[K, T]).priority, (*Backlog[K, T]).canMove); b != nil {
			return b
		}
	}
	return nil
}

// Use counts a turn of a backlog.
func (q *Queue[K, T]) Use(b *Backlog[K, T]) {
	l := b.lane
	l.used++
	l.backlogs = Insert(without(l.backlogs, b), b, (*Backlog[K, T]).priority)
	q.lanes = append(without(q.lanes, l), l)
}

// Hold makes Next pass over a backlog until Release. Its items must stay meanwhile.
func (q *Queue[K, T]) Hold(b *Backlog[K, T]) {
	b.held = true
	q.held++
}

// Release ends a Hold.
func (q *Queue[K, T]) Release(b *Backlog[K, T]) {
	b.held = false
	q.held--
}

// Pop removes the first item of a backlog, and the backlog with its last item.
func (q *Queue[K, T]) Pop(b *Backlog[K, T]) {
	q.items--
	clear(b.items[:1])
	b.items = b.items[1:]
	if len(b.items) > 0 {
		return
	}
	l := b.lane
	delete(q.backlogs, key[K]{l.name, b.room})
	l.backlogs = without(l.backlogs, b)
	if len(l.backlogs) == 0 {
		q.lanes = without(q.lanes, l)
	}
}

// Drop removes and returns all items of a room.
func (q *Queue[K, T]) Drop(room K) (dropped []T) {
	for _, l := range slices.Clone(q.lanes) {
		b := q.backlogs[key[K]{l.name, room}]
		for b != nil && len(b.items) > 0 {
			dropped = append(dropped, b.First())
			q.Pop(b)
		}
	}
	return dropped
}

// DropAll removes and returns all items, backlog by backlog.
func (q *Queue[K, T]) DropAll() (dropped []T) {
	for _, l := range q.lanes {
		for _, b := range l.backlogs {
			for _, it := range b.items {
				dropped = append(dropped, it.value)
			}
		}
	}
	*q = Queue[K, T]{}
	return dropped
}

func without[T comparable](list []T, x T) []T {
	at := slices.Index(list, x)
	return slices.Delete(list, at, at+1)
}
