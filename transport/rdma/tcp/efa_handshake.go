package tcp

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
	"kvferry/transport/reads"
)

// After the welcome, the handshake of efa goes on in the first stripe. Each side sends four notes, as a length u32 and the bytes:
//
//  1. The greeting of its cards.
//  2. Its rings, each as a region u64. Later ones follow as messages of kindRing.
//  3. A verdict on whether its cards know the peer's.
//  4. A verdict on whether they have read from the peer. The listener sends this one last.
//
// A verdict is empty, or has the text of an error. So both nodes can show the reason.

// meetLocked begins that part of the handshake, which brings the session up or ends it.
func (s *session) meetLocked() {
	var rings []byte
	for id := range s.provider.rings {
		rings = binary.LittleEndian.AppendUint64(rings, uint64(id))
	}
	s.listedRings = true
	if s.Dial { // the listener's has run since Connect
		s.StartTimeoutLocked()
	}
	wire := s.conns[0].plaintext()
	s.Running.Go(func() {
		err := s.introduce(wire, rings)
		if err == nil {
			err = s.prove(wire)
		}
		if err != nil {
			s.Fail(s.provider.core.Wrap(err))
		}
	})
}

// introduce returns when the cards of each side know those of the other.
func (s *session) introduce(wire io.ReadWriter, rings []byte) error {
	greeting, err := exchangeNotes(wire, s.provider.cards.Greeting(), reads.OpaqueBytesMost)
	if err != nil {
		return err
	}
	theirs, err := exchangeNotes(wire, rings, ringsMost*regionBytes)
	if err != nil {
		return err
	}
	s.theirRings = map[rdma.RegionID]bool{}
	for ; len(theirs) >= regionBytes; theirs = theirs[regionBytes:] {
		s.theirRings[rdma.RegionID(binary.LittleEndian.Uint64(theirs))] = true
	}
	s.theirCards, err = s.provider.cards.Meet(greeting)
	if err != nil {
		return err
	}
	s.provider.remember(s.ID.Peer, s.theirCards)
	failure := s.theirCards.Prepare(s.Context)
	unsent := writeVerdict(wire, failure)
	theirFailure := readVerdict(wire)
	return cmp.Or(failure, theirFailure, unsent)
}

// prove brings the session up if each side can read from the other. The listener is up before the dialer, which may add stripes at once.
func (s *session) prove(wire io.ReadWriter) error {
	ctx, cancel := context.WithTimeout(s.Context, proofMost)
	defer cancel()
	failure := insist(ctx, s.theirCards)
	var unsent error
	if s.Dial {
		unsent = writeVerdict(wire, failure)
	}
	theirFailure := readVerdict(wire)
	s.provider.mu.Lock()
	defer s.provider.mu.Unlock()
	if !s.Dial {
		unsent = writeVerdict(wire, failure) // cannot block: the send buffer is empty
	}
	if err := cmp.Or(s.Why, failure, theirFailure, unsent); err != nil {
		return err
	}
	s.beginLocked()
	return nil
}

// insist repeats a proof that fails with a status, within the deadline of ctx. A card may not know a peer just after it has made its handle.
func insist(ctx context.Context, cards reads.Peer) error {
	failure := cards.Prove(ctx)
	for pause := proofPause; errors.Is(failure, reads.ErrStatus) && !errors.Is(failure, reads.ErrStuck); pause *= 2 {
		deadline, _ := ctx.Deadline()
		if time.Until(deadline) < 2*pause { // a proof that is cut short would hide the status
			break
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return failure
		}
		failure = cards.Prove(ctx)
	}
	return failure
}

func writeVerdict(w io.Writer, failure error) error {
	if failure == nil {
		return writeNote(w, nil)
	}
	text := []byte(failure.Error())
	return writeNote(w, text[:min(len(text), verdictBytesMost)])
}

func readVerdict(r io.Reader) error {
	text, err := readNote(r, verdictBytesMost)
	if err != nil || len(text) == 0 {
		return err
	}
	return fmt.Errorf("the peer reports %q", text)
}

func exchangeNotes(wire io.ReadWriter, ours []byte, bytesMost int) (theirs []byte, err error) {
	if err := writeNote(wire, ours); err != nil {
		return nil, err
	}
	return readNote(wire, bytesMost)
}

func appendNote(b, note []byte) []byte {
	return append(binary.LittleEndian.AppendUint32(b, uint32(len(note))), note...)
}

func writeNote(w io.Writer, note []byte) error {
	_, err := w.Write(appendNote(nil, note))
	return err
}

func readNote(r io.Reader, bytesMost int) ([]byte, error) {
	var length [4]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return nil, provider.ExplainEOF(err)
	}
	n := binary.LittleEndian.Uint32(length[:])
	if n > uint32(bytesMost) {
		return nil, &malformed{fmt.Errorf("note has %d bytes, want at most %d", n, bytesMost)}
	}
	note := make([]byte, n)
	_, err := io.ReadFull(r, note)
	return note, err
}
