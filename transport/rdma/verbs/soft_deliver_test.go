package verbs

import (
	"time"
)

// run sends requests one after another, as a reliable connection does.
func (q *softQueue) run() {
	f := q.nic.fabric
	f.mu.Lock()
	defer f.mu.Unlock()
	for {
		for q.state == readyToSend && len(q.requests) == 0 {
			q.ready.Wait()
		}
		if q.state != readyToSend {
			return
		}
		var delay time.Duration
		if f.lag != nil {
			delay = f.lag()
		}
		if !q.link.Loop {
			delay += f.wire
		}
		if delay > 0 {
			f.mu.Unlock()
			time.Sleep(delay)
			f.mu.Lock()
		}
		if q.state != readyToSend || len(q.requests) == 0 {
			continue
		}
		r := q.requests[0]
		what := arrives
		if f.injected != nil {
			what = f.injected(q)
		}
		bytes, status := q.readLocked(&r), statusSuccess
		switch {
		case bytes == nil:
			status = 4 // local protection error
		case what == flushOnly:
			q.breakLocked()
			continue
		case what == isLate:
			psn, l, d := q.psn, q.link, 2*f.retry
			if f.late != nil {
				d = f.late()
			}
			go func() {
				time.Sleep(d)
				f.mu.Lock()
				defer f.mu.Unlock()
				if s := f.placeLocked(q.nic, &l, psn, &r, bytes); f.onPlace != nil {
					f.onPlace(s)
				}
			}()
			status = q.tryLocked(func() Status { return 12 })
		default:
			status = q.tryLocked(func() Status {
				s := f.placeLocked(q.nic, &q.link, q.psn, &r, bytes)
				if what == noAnswer && s == statusSuccess {
					return 12
				}
				return s
			})
		}
		if q.state != readyToSend { // the state changed during the retries
			return
		}
		q.requests = q.requests[1:]
		q.psn = (q.psn + 1) & 0xffffff
		if status != statusSuccess {
			q.completeLocked(r.send, completion{ID: r.id, Status: status, Vendor: 0x51})
			q.breakLocked()
			return
		}
		if r.signal {
			q.completeLocked(r.send, completion{ID: r.id, Status: statusSuccess})
		}
	}
}

// tryLocked retries until there is an answer or the retry time is over.
func (q *softQueue) tryLocked(send func() Status) Status {
	f := q.nic.fabric
	for until := time.Now().Add(f.retry); ; {
		s := send()
		if s != 12 && s != 13 || !time.Now().Before(until) || q.state != readyToSend {
			return s
		}
		f.mu.Unlock()
		time.Sleep(f.retry / 8)
		f.mu.Lock()
	}
}

// readLocked gathers a request's pieces, or returns nil if one is not registered.
func (q *softQueue) readLocked(r *softRequest) []byte {
	bytes := []byte{}
	for _, p := range r.pieces {
		b := q.nic.at(p.lkey, p.addr, uint64(p.length), false)
		if b == nil {
			return nil
		}
		bytes = append(bytes, b...)
	}
	return bytes
}

// placeLocked delivers a request to the remote queue pair.
func (f *soft) placeLocked(from *softNIC, l *link, psn uint32, r *softRequest, bytes []byte) Status {
	to := f.queues[l.RemoteNumber]
	switch {
	case to == nil || to.link.Local.Addr != l.Remote || to.state != readyToReceive && to.state != readyToSend, f.cut[[2]string{from.name, to.nic.name}]:
		return 12 // no answer
	case psn == (to.expected-1)&0xffffff:
		return statusSuccess // a duplicate, whose first ack was lost
	case psn != to.expected:
		return 12
	case r.imm != nil && to.receives == 0:
		return 13
	}
	place := to.nic.at(r.rkey, r.remote, uint64(len(bytes)), !r.read)
	if place == nil || r.read && (!l.Loop || !to.nic.memory[r.rkey].read) {
		to.breakLocked()
		return 10
	}
	switch {
	case r.read:
		to.nic.showLocked()
		copy(from.at(r.pieces[0].lkey, r.pieces[0].addr, uint64(len(bytes)), false), place)
	case r.imm == nil || !to.dropRecords:
		to.nic.placeLocked(r.rkey, place, bytes)
	}
	if f.onLanded != nil {
		f.onLanded(from, to.nic, r)
	}
	to.expected = (to.expected + 1) & 0xffffff
	if r.imm != nil {
		to.receives--
		to.completeLocked(0, completion{ID: receiveID, Status: statusSuccess, HasImm: true, Imm: *r.imm})
	}
	if f.cut[[2]string{to.nic.name, from.name}] {
		return 12 // it has landed; the answer is lost
	}
	return statusSuccess
}

var _ fabric = (*soft)(nil)
