package verbs

import (
	"errors"
	"syscall"
	"time"

	"kvferry/transport/rdma/internal/provider"
)

// proofLocked stores a proof in st.chain, if the stripe needs one and has room for it.
//
// A proof is a plain write to free entries of the peer's ring of records, so the peer does nothing for it. What it writes
// cannot pass for a record, because those entries await higher numbers. A stripe's first proof fills a whole packet,
// which a switch with too small an MTU drops.
func (st *stripe) proofLocked() bool {
	if !st.unproven || st.ending || st.full || st.sent == st.credit || st.used == st.size.Sends {
		return false
	}
	at := st.sent % st.ringSize
	entries := min(st.credit-st.sent, st.ringSize-at, uint64(st.size.Sends), uint64(st.mtu/recordBytes))
	local, _ := st.registered.keys()
	x := &st.chain
	x.pieces = append(x.pieces[:0], piece{addressOf(st.records) + uint64(st.size.Receives)*recordBytes, uint32(entries * recordBytes), local})
	x.rows = append(x.rows[:0], row{pieces: x.pieces, remote: st.ring + at*recordBytes, rkey: st.ringKey})
	st.unproven, st.proving = false, true
	st.used++
	if len(st.chunks) == 0 {
		st.moved = time.Now()
	}
	st.watchProofLocked()
	return true
}

// watchProofLocked marks the stripe as overdue, unless its proof arrives in time.
func (st *stripe) watchProofLocked() {
	proofs := st.proofs
	st.provider.core.After(st.provider.config.patience, func() {
		if st.proofs != proofs || st.ending || st.overdue {
			return
		}
		st.overdue = true
		if st.Dial && !st.ready {
			st.trial().doubtful = true
		}
		st.reviewLocked()
	})
}

// prove posts the proof in st.chain. earlier is as in notPosted.
func (st *stripe) prove(earlier int) {
	_, err := st.queue.write(st.chain.rows, proofID, nil)
	if err == nil {
		return
	}
	st.provider.mu.Lock()
	defer st.provider.mu.Unlock()
	st.unproven, st.proving = true, false
	st.used--
	wasFull := errors.Is(err, syscall.ENOMEM) && earlier > 0
	st.full = wasFull && len(st.chunks) > 0
	if !wasFull {
		st.abortLocked(err)
	}
}

// provenLocked handles a proof that has arrived.
func (st *stripe) provenLocked() {
	st.proving, st.overdue, st.full, st.moved = false, false, false, time.Now()
	st.proofs++
	st.used--
	if st.ending {
		return
	}
	st.live = true
	if !st.ready {
		st.readyLocked()
	}
	st.reachedLocked(st.card.index, st.rail)
	st.reviewLocked()
}

// doubtLocked makes all stripes prove themselves again. Whatever has stopped one stripe may have cut off others, and a chunk
// that is sent again must not wait for a second card to give up.
func (s *session) doubtLocked() {
	for _, st := range s.stripes {
		if st.live {
			st.live, st.unproven = false, true
			st.watchProofLocked() // it may have to wait for room
			provider.Wake(st.wakes)
		}
	}
}

func (s *session) onDoubtLocked() error {
	if !s.Dial {
		return errWrongSide
	}
	s.doubtLocked()
	s.reviewLocked()
	return nil
}
