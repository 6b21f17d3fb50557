package verbs

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"
)

// takeLocked appends the record to the chain, and returns the chain as a chunk in flight.
func (st *stripe) takeLocked(w *write, part span) *chunk {
	local, _ := st.registered.keys()
	// The record is built in the local ring of outgoing records, and written to the peer's ring of
	// incoming records. Neither ring can overrun: the local ring has an entry for each request of
	// the send queue, and credits protect the peer's ring.
	own := uint64(st.size.Receives)*recordBytes + st.sent%uint64(st.size.Sends)*recordBytes
	record := st.records.Bytes()[own:][:recordBytes]
	binary.LittleEndian.PutUint64(record[0:], part.bytes)
	binary.LittleEndian.PutUint64(record[8:], st.sent+1) // starts at 1, because unused entries are 0
	x := &st.chain
	x.pieces = append(x.pieces, piece{addressOf(st.records) + own, recordBytes, local})
	x.rows = append(x.rows, row{
		pieces: x.pieces[len(x.pieces)-1:], remote: st.ring + st.sent%st.ringSize*recordBytes, rkey: st.ringKey,
	})
	st.sent++
	st.ids += 2
	c := &chunk{write: w, span: part, id: st.ids, requests: len(x.rows)}
	if len(st.chunks) == 0 {
		st.moved = time.Now()
	}
	st.used += c.requests
	st.inFlightBytes += part.bytes
	st.chunks = append(st.chunks, c)
	return c
}

// post posts proofs and chunks, until the stripe is lost.
func (st *stripe) post() {
	defer close(st.posted)
	p := st.provider
	for {
		p.mu.Lock()
		if st.proofLocked() {
			earlier := len(st.chunks)
			p.mu.Unlock()
			st.prove(earlier)
			continue
		}
		c, more := st.nextLocked()
		earlier := len(st.chunks) - 1
		st.idle = !more
		for _, r := range st.tracks {
			r.wakeLocked()
		}
		p.mu.Unlock()
		if c != nil {
			immediate := c.write.target.immediate
			if n, err := st.queue.write(st.chain.rows, c.id, &immediate); err != nil {
				st.notPosted(c, n, earlier, err)
			}
		}
		if more {
			continue
		}
		select {
		case <-st.wakes:
			continue
		case <-st.dying:
		}
		if err := st.queue.fail(); err != nil {
			p.config.Log(Warn, err.Error())
		} else if c := st.short; c != nil {
			// Post the missing last request. It is flushed after the others, so drain can
			// wait for its completion.
			_, _ = st.queue.write(st.chain.rows[len(st.chain.rows)-1:], c.id, nil)
		}
		return
	}
}

// nextLocked cuts the next chunk of the stripe's tracks into st.chain. more is false if there is no work or the stripe is full.
func (st *stripe) nextLocked() (c *chunk, more bool) {
	if !st.hasRoom() {
		return nil, false
	}
	for range st.tracks {
		st.turn++
		r := st.tracks[st.turn%len(st.tracks)]
		if b := r.takeLocked(); b != nil {
			r.wakeLocked() // another tag can be cut meanwhile
			c = st.cutLocked(b.First())
			r.returnLocked(b)
			r.wakeLocked()
			return c, true
		}
	}
	return nil, false
}

// cutLocked cuts a chunk from a write. That is work for each piece, so it releases the lock meanwhile. It returns nil if the
// write has been stopped by then, or the stripe is no longer live.
//
// Before the first chunk it checks all of the write against its grant, because the device would write anywhere in the region.
func (st *stripe) cutLocked(w *write) *chunk {
	p := st.provider
	i := len(w.spans) - 1 // others only append to the spans
	part := w.spans[i]
	rest := part
	b := bounds{
		card: st.card.index, rail: st.rail, pieces: st.size.Pieces, request: st.request,
		rows: st.size.Chain - 1, bytes: min(part.bytes, uint64(p.config.ChunkBytes)),
	}
	w.inFlight++ // keeps the write, and so its regions, from ending
	st.cutting, st.idle = w, false
	begun := w.begun
	p.mu.Unlock()
	var outside error
	if !begun {
		outside = w.target.permit.CoversAll("target", w.Copies)
	}
	if outside == nil {
		part.bytes = st.chain.cut(w.Copies, w.sources, w.targets, &rest.at, b)
	}
	p.mu.Lock()
	st.cutting = nil
	if outside != nil {
		st.refuseLocked(w, refusedOutside, outside)
	}
	if w.stop != nil || !st.live {
		w.inFlight--
		st.settleLocked(w)
		return nil
	}
	rest.bytes -= part.bytes
	if rest.bytes > 0 {
		w.spans[i] = rest
	} else {
		w.spans = slices.Delete(w.spans, i, i+1)
	}
	w.begun = true
	return st.takeLocked(w, part)
}

// notPosted handles a chunk of which only n requests were posted. If none was posted because
// earlier chunks fill the queue, the chunk is requeued, and the stripe posts again after its next
// completion. Otherwise the stripe is aborted. earlier counts those chunks before the post, because they may have completed since.
func (st *stripe) notPosted(c *chunk, n, earlier int, err error) {
	st.provider.mu.Lock()
	defer st.provider.mu.Unlock()
	if n == 0 {
		full := errors.Is(err, syscall.ENOMEM) && earlier > 0
		if full && !st.ending {
			st.untakeLocked(c)
			return
		}
		c.requests = 0 // no completion will come
	}
	// The posted requests may land without a record, so treat the chunk as lost with the
	// stripe.
	if n > 0 {
		st.short = c
	}
	st.abortLocked(fmt.Errorf("%w: %d requests of a chain were posted, but not the last", err, n))
}

// untakeLocked undoes takeLocked for the newest chunk.
func (st *stripe) untakeLocked(c *chunk) {
	st.chunks = st.chunks[:len(st.chunks)-1]
	st.used -= c.requests
	st.inFlightBytes -= c.span.bytes
	st.sent--
	st.full = len(st.chunks) > 0 // otherwise no completion would end the wait
	c.write.inFlight--
	st.requeueLocked(c)
}
