package shm

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"kvferry/transport/rdma"
)

// inbound is the receiving half of a session. It outlives the session if the peer was stopped
// during a copy. Provider.mu guards it.
type inbound struct {
	provider *Provider
	session  rdma.SessionID
	sock     socket
	process  *process
	table    *table
	board    board
	file     *os.File // the board's file

	tokens map[*grant]token
	grants map[uint32]*grant // by entry
	handed map[rdma.RegionID]bool
	ended  bool // fenced, and kept only for a grant that is still open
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

// offerLocked installs the peer's existing grants, then sends the table and the board.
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

// installLocked puts a grant into force. It sends the regions first, so that they are already
// in the socket when the peer sees the grant.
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

// errHandOver marks a failure of the session, as opposed to an invalid grant.
var errHandOver = errors.New("send regions")

// handLocked sends the peer those regions of a grant that it does not have yet.
func (in *inbound) handLocked(g *grant) error {
	var rs []handed
	var fds []int
	for i := range g.Ranges {
		if id := g.Ranges[i].Region; !in.handed[id] {
			in.handed[id] = true
			in.provider.collapseOnceLocked(id)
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

// goneLocked notifies the peer that a region was deregistered.
func (in *inbound) goneLocked(id rdma.RegionID) error {
	if !in.handed[id] {
		return nil
	}
	delete(in.handed, id)
	return in.sock.send(encodeGone(id))
}

// clearLocked keeps the peer from starting another copy under the grant.
func (in *inbound) clearLocked(g *grant) {
	if w, ok := in.tokens[g]; ok && !in.ended {
		in.table.clear(w)
	}
}

// endLocked keeps the peer from starting another copy under any grant.
func (in *inbound) endLocked() {
	if in.ended {
		return
	}
	in.table.end()
	for _, w := range in.tokens {
		in.table.clear(w)
	}
}

// holdsLocked reports whether the peer may still be copying under g. The caller must have
// cleared g's entry first; the package documentation explains why.
func (in *inbound) holdsLocked(g *grant) bool {
	w, ok := in.tokens[g]
	for i := 0; ok && i < copiersMax; i++ {
		if in.board.slot(i).Load() == uint64(w) {
			return !in.process.exited()
		}
	}
	return false
}

// heldLocked returns the grants under which the peer is copying.
func (in *inbound) heldLocked() (held []*grant) {
	for i := range copiersMax {
		w := token(in.board.slot(i).Load())
		if g := in.grants[w.entry()]; g != nil && in.tokens[g] == w && !slices.Contains(held, g) {
			held = append(held, g)
		}
	}
	if len(held) > 0 && in.process.exited() {
		return nil
	}
	return held
}

// forgetLocked emits the last arrivals of a grant that is no longer in use, and frees its
// entry.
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

// drainLocked emits the arrivals and refusals since the last call.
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

// settleLocked completes a fence, and reports whether a grant is still open. It releases the
// table, but keeps the board and the pidfd, which show when such grants close.
func (in *inbound) settleLocked() (open bool) {
	held := in.heldLocked() // before draining: if the slots are empty, all arrivals are visible
	in.drainLocked()
	in.ended = true
	in.table.release()
	for id := range in.handed {
		in.provider.collapseLocked(id)
	}
	for g, w := range in.tokens {
		if !slices.Contains(held, g) {
			delete(in.tokens, g)
			delete(in.grants, w.entry())
		}
	}
	return len(held) > 0
}

// releaseLocked releases all remaining resources.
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
