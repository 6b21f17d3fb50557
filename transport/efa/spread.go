package efa

import "kvferry/transport/reads"

// piece is the part of a span that one request carries. Its cards are indices into those of the two regions.
type piece struct {
	reads.Span
	fromCard, toCard int
}

// spread says how one read is divided.
type spread struct {
	fromCards, toCards int
	turn               uint32 // decides which cards come first
	pieceBytesMost     uint64
}

// cut divides spans evenly among the cards of each end.
func (s spread) cut(spans []reads.Span) []piece {
	var total, done uint64
	for _, span := range spans {
		total += span.Bytes
	}
	from, to := divide(total, s.fromCards, s.turn), divide(total, s.toCards, s.turn)
	pieces := make([]piece, 0, len(spans)+s.fromCards+s.toCards)
	for _, rest := range spans {
		for rest.Bytes > 0 {
			n := min(rest.Bytes, from.left(done), to.left(done), s.pieceBytesMost)
			pieces = append(pieces, piece{reads.Span{From: rest.From, To: rest.To, Bytes: n}, from.card(done), to.card(done)})
			rest = reads.Span{From: rest.From + n, To: rest.To + n, Bytes: rest.Bytes - n}
			done += n
		}
	}
	return pieces
}

// shares gives equal, consecutive parts of a read to consecutive cards of one end.
type shares struct{ bytes, first, cards uint64 }

func divide(total uint64, cards int, turn uint32) shares {
	// The first card advances by the golden ratio of a round. With steps of one card, a source that has every fourth turn
	// would always get the same one of four.
	const goldenRatio = 0x9e3779b9 // of 1<<32
	n := uint64(cards)
	step := min(max(total/shareBytesLeast, 1), n) * shareAlignment
	return shares{bytes: (total + step - 1) / step * shareAlignment, first: uint64(turn*goldenRatio) * n >> 32, cards: n}
}

// card returns the card for an offset into the read.
func (s shares) card(offset uint64) int { return int((s.first + offset/s.bytes) % s.cards) }

// left returns the bytes from an offset to the end of its share.
func (s shares) left(offset uint64) uint64 { return s.bytes - offset%s.bytes }
