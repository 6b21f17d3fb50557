package sim

import "time"

// queue is what is to happen, by time, and in the order in which it was put for one time.
type queue struct {
	heap []entry
	last uint64

	// Most of it is what actors tell each other, at the time that it is: that is behind all
	// of the heap for this time, and needs no sorting.
	now  time.Duration
	soon []task
	head int // the first of them that has not been taken
}

type entry struct {
	at    time.Duration
	order uint64
	task
}

// task is what a process does, or the simulation.
type task struct {
	p  *process // nil: the simulation
	do func()
}

func (a *entry) before(b *entry) bool { return a.at < b.at || a.at == b.at && a.order < b.order }

// put adds what happens at a time, that of the entry taken last or later.
func (q *queue) put(at time.Duration, t task) {
	if at == q.now {
		q.soon = append(q.soon, t)
		return
	}
	q.last++
	q.heap = append(q.heap, entry{at, q.last, t})
	for i := len(q.heap) - 1; i > 0; {
		up := (i - 1) / 2
		if !q.heap[i].before(&q.heap[up]) {
			return
		}
		q.heap[i], q.heap[up] = q.heap[up], q.heap[i]
		i = up
	}
}

// due says whether there is something up to a time.
func (q *queue) due(end time.Duration) bool {
	return q.head < len(q.soon) && q.now <= end || len(q.heap) > 0 && q.heap[0].at <= end
}

// next takes the first out; there is one.
func (q *queue) next() (at time.Duration, t task) {
	if q.head < len(q.soon) && (len(q.heap) == 0 || q.heap[0].at > q.now) {
		t = q.soon[q.head]
		q.soon[q.head] = task{}
		if q.head++; q.head == len(q.soon) {
			q.soon, q.head = q.soon[:0], 0
		}
		return q.now, t
	}
	e := q.pop()
	q.now = e.at
	return e.at, e.task
}

// pop takes the first out of the heap.
func (q *queue) pop() entry {
	e := q.heap[0]
	last := len(q.heap) - 1
	q.heap[0] = q.heap[last]
	q.heap[last] = entry{}
	q.heap = q.heap[:last]
	for i := 0; ; {
		least := i
		for _, child := range [2]int{2*i + 1, 2*i + 2} {
			if child < last && q.heap[child].before(&q.heap[least]) {
				least = child
			}
		}
		if least == i {
			return e
		}
		q.heap[i], q.heap[least] = q.heap[least], q.heap[i]
		i = least
	}
}
