package efa

import (
	"encoding/binary"
	"fmt"
	"math"
)

// Greetings and keys are a head and one row for each card, in little endian. They contain no padding.

// greeting describes a node's cards.
type greeting struct {
	greetingHead
	cards []greetingRow
}

type greetingHead struct {
	Address uint64 // of the token
	Token   token
}

type greetingRow struct {
	GID       gid
	Responder uint16 // the queue pair that answers reads
	Key       uint32 // for the token
}

// keys describe a region.
type keys struct {
	keysHead
	cards []keysRow
}

type keysHead struct{ Address, Bytes uint64 }

type keysRow struct {
	Card uint8 // an index into the greeting's rows; ascending
	Key  uint32
}

func encode[Head, Row any](head Head, rows []Row) []byte {
	b, _ := binary.Append(nil, binary.LittleEndian, head) // fails only for a type without a fixed size
	b, _ = binary.Append(b, binary.LittleEndian, rows)
	return b
}

func decode[Head, Row any](b []byte, head *Head, rows *[]Row) error {
	headBytes, rowBytes := binary.Size(head), binary.Size(new(Row))
	n := (len(b) - headBytes) / rowBytes
	if n < 1 || n > cardsMost || len(b) != headBytes+n*rowBytes {
		return fmt.Errorf("got %d bytes, want %d and then %d for each of 1 to %d NICs", len(b), headBytes, rowBytes, cardsMost)
	}
	if _, err := binary.Decode(b, binary.LittleEndian, head); err != nil {
		return err
	}
	*rows = make([]Row, n)
	_, err := binary.Decode(b[headBytes:], binary.LittleEndian, *rows)
	return err
}

func parseGreeting(b []byte) (g greeting, err error) {
	if err := decode(b, &g.greetingHead, &g.cards); err != nil {
		return g, err
	}
	if g.Token == (token{}) {
		return g, fmt.Errorf("the token is %x, want one that differs from cleared memory", g.Token)
	}
	seen := map[gid]bool{}
	for i, c := range g.cards {
		if c.GID == (gid{}) || seen[c.GID] {
			return g, fmt.Errorf("NIC %d has the GID %x, want one of its own that is not zero", i, c.GID)
		}
		seen[c.GID] = true
	}
	return g, nil
}

// parseKeys parses the keys of a peer that has the given number of cards.
func parseKeys(b []byte, cards int) (k keys, err error) {
	if err := decode(b, &k.keysHead, &k.cards); err != nil {
		return k, err
	}
	if !within(k.Address, k.Bytes, math.MaxUint64) {
		return k, fmt.Errorf("the region has %d bytes at %#x, want it to end within 64 bits", k.Bytes, k.Address)
	}
	least := 0
	for _, c := range k.cards {
		if int(c.Card) < least || int(c.Card) >= cards {
			return k, fmt.Errorf("a key is for NIC %d, want at least %d and less than %d", c.Card, least, cards)
		}
		least = int(c.Card) + 1
	}
	return k, nil
}

func within(offset, bytes, size uint64) bool { return offset <= size && bytes <= size-offset }
