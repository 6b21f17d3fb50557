package shm

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"kvferry/transport/rdma"
)

// inbound is what a peer can write here in one generation, and what it has written.
// It outlives its session where the peer was stopped inside a copy. The provider's
// lock guards it.
type inbound struct {
	provider *Provider
	session  rdma.SessionID
	sock     socket
	process  *process
	table    *table
	board    board
	file     *os.File // of the board

	tokens map[*grant]token
	grants map[uint32]*grant // by entry
	handed map[rdma.RegionID]bool
	ended  bool // fenced: it is kept for what is open
}

func (p *Provider) newInbound(id rdma.SessionID, s socket, peer *process) (*inbound, error) {
	t, err := newTable()
	if err != nil {
		return nil, err
	}
	b, f, err := newBoard()
	if err != nil {
		t.release()
		return nil, err
	}
	return &inbound{
		provider: p, session: id, sock: s, process: peer, table: t, board: b, file: f,
		tokens: map[*grant]token{}, grants: map[uint32]*grant{}, handed: map[rdma.RegionID]bool{},
	}, nil
}

// offerLocked sends the peer all that it needs to write here: the regions of the
// grants that it has, the grants, then table and board.
func (in *inbound) offerLocked(k kind) error {
	for _, g := range in.provider.grants {
		if g.Peer != in.session.Peer || g.revoked {
			continue
		}
		if err := in.installLocked(g); err != nil {
			return err
		}
	}
	return in.sock.send(newMessage(k), int(in.table.file.Fd()), int(in.file.Fd()))
}

// installLocked puts a grant into force: its regions, which the peer has to find in
// its socket, first.
func (in *inbound) installLocked(g *grant) error {
	if err := in.handLocked(g); err != nil {
		return fmt.Errorf("%w: %w", errHandOver, err)
	}
	w, err := in.table.install(g)
	if err != nil {
		return err
	}
	in.tokens[g] = w
	in.grants[w.entry()] = g
	return nil
}

// handError is an error of the session, not of the grant.
var errHandOver = errors.New("send regions")

// handLocked sends the peer those regions of a grant that it does not have yet.
func (in *inbound) handLocked(g *grant) error {
	var rs []handed
	var fds []int
	for i := range g.Ranges {
		if id := g.Ranges[i].Region; !in.handed[id] {
			in.handed[id] = true
			in.provider.collapseLocked(id)
			m := in.provider.core.Regions.Memory(id)
			rs, fds = append(rs, handed{id, m.Len()}), append(fds, int(m.File().Fd()))
		}
	}
	for batch := range slices.Chunk(rs, messageRegions) {
		if err := in.sock.send(encodeRegions(batch), fds[:len(batch)]...); err != nil {
			return err
		}
		fds = fds[len(batch):]
	}
	return nil
}

// goneLocked tells the peer that a region is deregistered.
func (in *inbound) goneLocked(id rdma.RegionID) error {
	if !in.handed[id] {
		return nil
	}
	delete(in.handed, id)
	return in.sock.send(encodeGone(id))
}

// clearLocked ends the grant here: no copy begins under it any more.
func (in *inbound) clearLocked(g *grant) {
	if w, ok := in.tokens[g]; ok && !in.ended {
		in.table.clear(w)
	}
}

// endLocked ends every grant here.
func (in *inbound) endLocked() {
	if in.ended {
		return
	}
	in.table.end()
	for _, w := range in.tokens {
		in.table.clear(w)
	}
}

// holdsLocked reports whether a copy under a cleared grant may still go on. The
// grant was cleared before the slot is read here; the copier stored the slot before
// it read the entry. So either it saw the entry cleared, or it is seen here.
func (in *inbound) holdsLocked(g *grant) bool {
	w, ok := in.tokens[g]
	return ok && in.board.slot().Load() == uint64(w) && !in.process.exited()
}

// heldLocked is the grant under which a copy goes on, nil when there is none.
func (in *inbound) heldLocked() *grant {
	w := token(in.board.slot().Load())
	if w == 0 {
		return nil
	}
	if g := in.grants[w.entry()]; g != nil && in.tokens[g] == w && !in.process.exited() {
		return g
	}
	return nil
}

// forgetLocked lets go of a grant that no copy holds, and tells what arrived.
func (in *inbound) forgetLocked(g *grant) {
	w, ok := in.tokens[g]
	if !ok {
		return
	}
	delete(in.tokens, g)
	delete(in.grants, w.entry())
	if in.ended {
		return
	}
	in.arriveLocked(w.entry(), g)
	in.board.forget(w.entry())
	in.table.free(w)
}

// drainLocked tells what arrived and what the peer refused since the last call.
func (in *inbound) drainLocked() {
	in.board.eachChanged(func(entry uint32) {
		if g := in.grants[entry]; g != nil {
			in.arriveLocked(entry, g)
		}
	})
	for r := range refusals {
		for range min(in.board.refused(r).Swap(0), refusedMax) {
			in.provider.core.Emit(rdma.Stale{Peer: in.session.Peer, Reason: r.Error()})
		}
	}
}

func (in *inbound) arriveLocked(entry uint32, g *grant) {
	writes, bytes := in.board.take(entry)
	if writes == 0 {
		return
	}
	in.provider.core.Emit(rdma.Arrived{
		Grant: g.ID, Generation: in.session.Generation, Arrival: rdma.Arrival{Stripe: 0, Count: writes}, Bytes: bytes,
	})
}

// settleLocked is the end of the fence. What is open keeps the board and the
// process; everything else is let go. It reports whether something is open.
func (in *inbound) settleLocked() (open bool) {
	held := in.heldLocked() // first: where the slot is clear, what arrived under it is found
	in.drainLocked()
	in.ended = true
	in.table.release()
	for g, w := range in.tokens {
		if g != held {
			delete(in.tokens, g)
			delete(in.grants, w.entry())
		}
	}
	return held != nil
}

// releaseLocked lets go of the rest.
func (in *inbound) releaseLocked() {
	if !in.ended {
		in.table.release()
	}
	in.ended = true
	in.board.release()
	_ = in.file.Close()
	in.process.close()
	clear(in.tokens)
	clear(in.grants)
}

func (in *inbound) openReason() string {
	return fmt.Sprintf("the process of %s was stopped inside a copy of generation %s", in.session.Peer, in.session.Generation)
}
