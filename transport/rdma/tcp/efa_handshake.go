package tcp

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"kvferry/internal/reads"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// After the welcome, the handshake of efa goes on in the first stripe. Each side sends four notes, as a length u32 and the bytes:
//
//  1. The greeting of its cards.
//  2. Its rings, each as a region u64. Later ones follow as messages of kindRing.
//  3. An empty note, once its cards know the peer's.
//  4. An empty note if its cards have read from the peer, and otherwise noteFailed. The listener sends this one last.
const noteFailed = "failed"

// errUnproven names the two causes that are usual on AWS. A card cannot tell them apart.
var errUnproven = errors.New("the cards do not reach each other: both hosts must be in one availability zone, " +
	"and their security group must allow all traffic to and from itself")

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
	if err := s.theirCards.Prepare(s.Context); err != nil {
		return err
	}
	_, err = exchangeNotes(wire, nil, 0)
	return err
}

// prove brings the session up if each side can read from the other. The listener is up before the dialer, which may add stripes at once.
func (s *session) prove(wire io.ReadWriter) error {
	ctx, cancel := context.WithTimeout(s.Context, proofMost)
	defer cancel()
	failure := s.theirCards.Prove(ctx)
	var ours []byte
	if failure != nil {
		ours = []byte(noteFailed)
	}
	var unsent error
	if s.Dial {
		unsent = writeNote(wire, ours)
	}
	theirs, unread := readNote(wire, len(noteFailed))
	s.provider.mu.Lock()
	defer s.provider.mu.Unlock()
	if !s.Dial {
		unsent = writeNote(wire, ours) // cannot block: the send buffer is empty
	}
	switch {
	case errors.Is(failure, context.DeadlineExceeded), failure == nil && len(theirs) > 0:
		return errUnproven
	case failure != nil:
		return fmt.Errorf("%w: %w", failure, errUnproven)
	case unsent != nil || unread != nil || s.EndedLocked():
		return cmp.Or(unsent, unread, s.Why)
	}
	s.beginLocked()
	return nil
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
