package sim

import "time"

// queue holds future events, ordered by time and then by insertion. It has its own heap because
// container/heap would allocate for every event.
type queue struct {
	heap []entry
	last uint64

	// Most events are messages that are due at once. They bypass the heap, and run after the heap's
	// entries for the current time.
	now  time.Duration
	soon []task
	head int // index of the next task in soon
}

type entry struct {
	at    time.Duration
	order uint64
	task
}

// task is one event.
type task struct {
	p  *process // the process that runs it; may be nil
	do func()
}

func (a *entry) before(b *entry) bool { return a.at < b.at || a.at == b.at && a.order < b.order }

// put adds a task. at must not be earlier than the last task taken.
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

// due reports whether a task is due at or before end.
func (q *queue) due(end time.Duration) bool {
	return q.head < len(q.soon) && q.now <= end || len(q.heap) > 0 && q.heap[0].at <= end
}

// next removes and returns the earliest task. The queue must not be empty.
func (q *queue) next() (at time.Duration, t task) {
	if q.head < len(q.soon) && (len(q.heap) == 0 || q.heap[0].at > q.now) {
		t = q.soon[q.head]
		q.soon[q.head] = task{}
		q.head++
		if q.head == len(q.soon) {
			q.soon, q.head = q.soon[:0], 0
		}
		return q.now, t
	}
	e := q.pop()
	q.now = e.at
	return e.at, e.task
}

// pop removes and returns the top of the heap.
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
