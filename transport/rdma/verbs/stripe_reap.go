package verbs

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/rdma/verbs/control"
)

func (st *stripe) abort(why error) {
	st.provider.mu.Lock()
	defer st.provider.mu.Unlock()
	st.abortLocked(why)
}

// reap handles completions until the stripe is aborted, then drains and destroys it.
func (st *stripe) reap() {
	var done []completion
	idle := time.Now()
	for {
		var err error
		if done, err = st.queue.poll(done[:0]); err == nil && len(done) > 0 {
			err = st.take(done)
			idle = time.Now()
		}
		if err != nil {
			st.abort(err)
		}
		if st.isDying() {
			break
		}
		if err != nil || len(done) > 0 || st.latest < spinBytes && time.Since(idle) < spinDefault {
			continue
		}
		if err := st.queue.arm(); err != nil {
			st.abort(err)
			continue
		}
		// Poll again, because a completion from before arm does not wake wait.
		if done, err = st.queue.poll(done[:0]); err == nil && len(done) > 0 {
			if err = st.take(done); err == nil {
				idle = time.Now()
				continue
			}
		}
		if err == nil {
			err = st.queue.wait()
		}
		if err != nil {
			st.abort(err)
		}
	}
	st.drain(done)
	st.destroy()
}

func (st *stripe) isDying() bool {
	select {
	case <-st.dying:
		return true
	default:
		return false
	}
}

// drain waits until all posted requests have completed, so that no source is read any more. It
// has a timeout, because a dead device completes nothing. Only a poll that began after the timeout
// and found nothing ends it: a process that was paused has not given the device its time.
func (st *stripe) drain(done []completion) {
	<-st.posted
	for until := time.Now().Add(st.provider.config.drain); ; {
		late := time.Now().After(until)
		var err error
		if done, err = st.queue.poll(done[:0]); err != nil {
			return
		}
		_ = st.take(done) // the stripe is lost already
		if len(done) > 0 {
			continue
		}
		st.provider.mu.Lock()
		pending := slices.ContainsFunc(st.chunks, func(c *chunk) bool { return c.requests > 0 })
		st.provider.mu.Unlock()
		if late || !pending && st.refilled == st.arrived+st.flushed {
			return
		}
		time.Sleep(drainPause)
	}
}

// destroy destroys the queue pair, retrying until the device agrees. Its memory stays
// registered meanwhile.
func (st *stripe) destroy() {
	p := st.provider
	for pause := destroyPause; ; pause = min(2*pause, destroyPauseMost) {
		err := st.queue.destroy()
		if err == nil {
			break
		}
		p.config.Log(Warn, err.Error())
		time.Sleep(pause)
	}
	st.settle()
	if err := st.forgetRecords(); err != nil {
		p.config.Log(Warn, err.Error())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	st.goneLocked()
	close(st.ended)
}

// forgetRecords releases the memory of the records. If deregistering fails, the memory stays
// mapped.
func (st *stripe) forgetRecords() error {
	if st.registered != nil {
		if err := st.registered.deregister(); err != nil {
			return err
		}
	}
	if st.records == nil {
		return nil
	}
	return st.records.Close()
}

// reads reports whether the device may still read a source of the write.
func (st *stripe) reads(w *write) bool {
	return st.cutting == w || slices.ContainsFunc(st.chunks, func(c *chunk) bool { return c.write == w && c.requests > 0 })
}

// take handles a batch of completions. If it returns an error, the caller must abort the
// stripe.
func (st *stripe) take(done []completion) error {
	p := st.provider
	if st.skipErr == nil {
		st.skipErr = st.flushArrivals(done)
	}
	var failed error
	p.mu.Lock()
	defer p.mu.Unlock()
	ended := false
	for i := range done {
		c := &done[i]
		switch {
		case c.arrival() && st.skipErr != nil:
			st.flushed++
			failed = st.skipErr
		case c.arrival():
			failed = cmp.Or(failed, st.arrivalLocked(c.Imm))
		case c.ID == receiveID:
			st.flushed++
			failed = cmp.Or(failed, st.failure(c))
		case c.Status == statusSuccess && c.ID == proofID+1 && st.proving:
			st.provenLocked()
			ended = true
		case c.Status == statusSuccess:
			failed = cmp.Or(failed, st.completedLocked(c.ID))
			ended = true
		default:
			st.failedLocked(c.ID)
			// Prefer the real cause to the flush errors that follow from it.
			if failed == nil || c.Status.Blame() != Flushed {
				failed = st.failure(c)
			}
		}
	}
	if ended {
		provider.Wake(st.wakes)
	}
	if failed == nil || st.ending {
		return nil
	}
	var q *QueueError
	if errors.As(failed, &q) && q.Status.fatal() {
		st.FailLocked(failed) // no other stripe would do better
		return nil
	}
	return failed
}

func (st *stripe) failure(c *completion) error {
	return &QueueError{Device: st.card.name(), Status: c.Status, Vendor: c.Vendor}
}

// completedLocked handles a successful completion, which must belong to the oldest chunk.
func (st *stripe) completedLocked(id uint64) error {
	if len(st.chunks) == 0 || st.chunks[0].id+1 != id {
		return fmt.Errorf("verbs: %s completed request %d, which is not the oldest", st.card.name(), id)
	}
	c := st.chunks[0]
	st.chunks[0] = nil
	st.chunks = st.chunks[1:]
	st.moved = time.Now()
	st.used -= c.requests
	st.inFlightBytes -= c.span.bytes
	st.full, st.latest = false, c.span.bytes
	st.landed++
	st.countFarLocked(sidePort{localSide, st.card.index}, c.write.track.source.far, c.write.device, c.span.bytes)
	st.countFarLocked(sidePort{remoteSide, st.rail}, c.write.track.target.far, "", c.span.bytes)
	st.endChunkLocked(c, st.number)
	return nil
}

// failedLocked handles a failed request.
func (st *stripe) failedLocked(id uint64) {
	for _, c := range st.chunks {
		if c.id+1 == id {
			c.requests = 0 // this was the chunk's last request
		}
	}
}

// arrivalLocked validates and counts an incoming record, and reposts receives when they run
// low.
func (st *stripe) arrivalLocked(immediate uint32) error {
	record := st.records.Bytes()[st.arrived%uint64(st.size.Receives)*recordBytes:][:recordBytes]
	bytes, number := binary.LittleEndian.Uint64(record[0:]), binary.LittleEndian.Uint64(record[8:])
	if number != st.arrived+1 {
		st.flushed++ // drain must account for every receive
		st.skipErr = fmt.Errorf("verbs: %s: the record of arrival %d has number %d", st.card.name(), st.arrived+1, number)
		return st.skipErr
	}
	st.arrived++
	st.latest = bytes
	if e := st.provider.slots.find(immediate); e != nil {
		st.countFarLocked(sidePort{localSide, st.card.index}, e.place.far, e.device, bytes)
	}
	st.provider.arrivedLocked(st.session, st.number, immediate, bytes)
	if st.ending || st.refilled-st.arrived > uint64(st.size.Receives)*(topUpPart-1)/topUpPart {
		return nil
	}
	n, err := st.queue.receive(int(st.arrived + uint64(st.size.Receives) - st.refilled))
	st.refilled += uint64(n)
	st.sendLocked(&control.Frame{Body: &control.Frame_Credits{Credits: &control.Credits{Stripe: st.number, Posted: st.refilled}}})
	return err
}
