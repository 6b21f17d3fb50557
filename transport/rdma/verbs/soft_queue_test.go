package verbs

import (
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"
)

type softState uint8

const (
	created softState = iota
	readyToReceive
	readyToSend
	broken
	destroyed
)

type softQueue struct {
	nic   *softNIC
	qpn   uint32
	has   queueSize
	ready *sync.Cond // something to send, or a change of state

	state    softState
	link     link
	psn      uint32 // next outgoing sequence number
	expected uint32 // next incoming sequence number
	requests []softRequest
	posted   uint64 // total sends posted
	taken    uint64 // the newest send whose completion was polled
	receives int
	done     []softCompletion
	armed    bool
	signal   *sync.Cond
	signals  int
	woken    bool

	// Faults, which tests set.
	partial         int           // if positive, the next chain fails after at most partial-1 requests
	full            int           // number of posts to a non-empty queue that fail as full
	afterFull       func()        // runs before such a post returns, without the lock
	mute            bool          // nothing completes any more
	starved         bool          // polls return nothing, as if the process were starved
	dropRecords     bool          // requests with an immediate lose their payload
	pollErr         error         // returned by every poll
	hold            chan struct{} // destroy blocks until it is closed
	destroyFailures int           // number of destroys that fail
	halfway         int           // number of further destroys that fail after removing the queue pair
	failErr         error
}

// softCompletion is a completion with the number of its send, or 0 for a receive.
type softCompletion struct {
	completion
	send uint64
}

type softRequest struct {
	row
	send   uint64
	id     uint64
	signal bool
	read   bool // read into the pieces
	imm    *uint32
}

func (n *softNIC) queue(want queueSize) (queue, error) {
	f := n.fabric
	if f.refuse != nil {
		if err := f.refuse(want); err != nil {
			return nil, err
		}
	}
	q := &softQueue{nic: n, has: want, ready: sync.NewCond(&f.mu), signal: sync.NewCond(&f.mu)}
	f.mu.Lock()
	defer f.mu.Unlock()
	for q.qpn = 17; f.queues[q.qpn] != nil; {
		q.qpn++
	}
	f.queues[q.qpn] = q
	if f.onNew != nil {
		f.onNew(q)
	}
	return q, nil
}

func (q *softQueue) lock() func() {
	q.nic.fabric.mu.Lock()
	return q.nic.fabric.mu.Unlock
}

func (q *softQueue) number() uint32  { return q.qpn }
func (q *softQueue) size() queueSize { return q.has }

func (q *softQueue) call(what string, err syscall.Errno) error {
	return &CallError{Call: what, Device: q.nic.name, Err: err}
}

func (q *softQueue) accept(l *link) error {
	defer q.lock()()
	if q.state != created {
		return q.call("ibv_modify_qp to RTR", syscall.EINVAL)
	}
	q.state, q.link, q.psn, q.expected = readyToReceive, *l, l.LocalPSN, l.RemotePSN
	return nil
}

func (q *softQueue) send(*link) error {
	defer q.lock()()
	if q.state != readyToReceive {
		return q.call("ibv_modify_qp to RTS", syscall.EINVAL)
	}
	q.state = readyToSend
	go q.run()
	return nil
}

func (q *softQueue) fail() error {
	defer q.lock()()
	if q.failErr != nil {
		return q.failErr
	}
	if q.state == created || q.state == destroyed {
		return q.call("ibv_modify_qp to ERR", syscall.EINVAL)
	}
	q.breakLocked()
	return nil
}

// breakLocked flushes all outstanding requests.
func (q *softQueue) breakLocked() {
	if q.state >= broken {
		return
	}
	q.state = broken
	for _, r := range q.requests {
		q.completeLocked(r.send, completion{ID: r.id, Status: statusFlushed})
	}
	q.requests = nil
	for range q.receives {
		q.completeLocked(0, completion{ID: receiveID, Status: statusFlushed})
	}
	q.receives = 0
	q.ready.Broadcast()
}

func (q *softQueue) completeLocked(send uint64, c completion) {
	if q.mute || q.state == destroyed {
		return
	}
	q.done = append(q.done, softCompletion{c, send})
	if q.armed {
		q.armed = false
		q.signals++
		q.signal.Broadcast()
	}
}

func (q *softQueue) destroy() error {
	unlock := q.lock()
	hold, pause := q.hold, time.Duration(0)
	if q.nic.fabric.slow != nil {
		pause = q.nic.fabric.slow(q)
	}
	unlock()
	time.Sleep(pause)
	if hold != nil {
		<-hold
	}
	defer q.lock()()
	if q.destroyFailures > 0 {
		q.destroyFailures--
		return q.call("ibv_destroy_qp", syscall.EBUSY)
	}
	if q.state != destroyed {
		q.state = destroyed
		q.ready.Broadcast()
		delete(q.nic.fabric.queues, q.qpn)
	}
	if q.halfway > 0 {
		q.halfway--
		return q.call("ibv_destroy_cq", syscall.EBUSY)
	}
	return nil
}

func (q *softQueue) write(rows []row, id uint64, imm *uint32) (int, error) {
	n, err := q.post(rows, id, imm, false)
	unlock := q.lock()
	after := q.afterFull
	unlock()
	if after != nil && errors.Is(err, syscall.ENOMEM) {
		after()
	}
	return n, err
}

func (q *softQueue) read(rows []row, id uint64) (int, error) { return q.post(rows, id, nil, true) }

func (q *softQueue) post(rows []row, id uint64, imm *uint32, read bool) (int, error) {
	defer q.lock()()
	if q.state != readyToSend && q.state != broken {
		return 0, q.call("ibv_post_send", syscall.EINVAL)
	}
	if len(rows) > q.has.Chain {
		return 0, fmt.Errorf("%d rows in a chain, it has room for %d", len(rows), q.has.Chain)
	}
	if q.full > 0 && q.posted > q.taken {
		q.full--
		return 0, q.call("ibv_post_send", syscall.ENOMEM)
	}
	for i := range rows {
		if q.partial > 0 && i == min(q.partial, len(rows))-1 {
			q.partial = 0
			q.ready.Broadcast()
			return i, q.call("ibv_post_send", syscall.ENOMEM)
		}
		if q.posted-q.taken == uint64(q.has.Sends) {
			return i, q.call("ibv_post_send", syscall.ENOMEM)
		}
		if len(rows[i].pieces) > q.has.Pieces {
			return i, q.call("ibv_post_send", syscall.EINVAL)
		}
		q.posted++
		r := softRequest{row: rows[i], send: q.posted, id: id, read: read}
		r.pieces = append([]piece(nil), r.pieces...) // the device has its own copy
		if i == len(rows)-1 {
			r.id, r.signal = id+1, true
			if imm != nil {
				v := *imm
				r.imm = &v
			}
		}
		if q.state == broken {
			q.completeLocked(r.send, completion{ID: r.id, Status: statusFlushed})
			continue
		}
		q.requests = append(q.requests, r)
	}
	q.ready.Broadcast()
	return len(rows), nil
}

func (q *softQueue) receive(n int) (int, error) {
	defer q.lock()()
	for i := range n {
		if q.receives == q.has.Receives {
			return i, q.call("ibv_post_recv", syscall.ENOMEM)
		}
		if q.state == broken {
			q.completeLocked(0, completion{ID: receiveID, Status: statusFlushed})
			continue
		}
		q.receives++
	}
	return n, nil
}

func (q *softQueue) poll(to []completion) ([]completion, error) {
	got, err := q.takeCompletions(to)
	if len(got) == len(to) {
		time.Sleep(q.nic.fabric.idlePoll)
	}
	return got, err
}

func (q *softQueue) takeCompletions(to []completion) ([]completion, error) {
	defer q.lock()()
	if q.pollErr != nil {
		return to, q.pollErr
	}
	if q.starved {
		return to, nil
	}
	n := min(len(q.done), 16)
	for _, c := range q.done[:n] {
		if c.send > 0 { // also retires the earlier unsignaled sends
			q.taken = c.send
		}
		to = append(to, c.completion)
	}
	q.done = q.done[n:]
	return to, nil
}

func (q *softQueue) arm() error {
	defer q.lock()()
	q.armed = true
	return nil
}

func (q *softQueue) wait() error {
	defer q.lock()()
	for q.signals == 0 && !q.woken {
		q.signal.Wait()
	}
	q.signals = max(q.signals-1, 0)
	return nil
}

func (q *softQueue) wake() {
	defer q.lock()()
	q.woken = true
	q.signal.Broadcast()
}
