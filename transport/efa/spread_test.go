package efa

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"kvferry/transport/reads"
)

func TestPiecesCoverTheSpansAndLoadCardsEvenly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		cards := rapid.IntRange(1, cardsMost)
		s := spread{cards.Draw(t, "from"), cards.Draw(t, "to"), rapid.Uint32().Draw(t, "turn"), rapid.Uint64Range(1<<16, 1<<30).Draw(t, "most")}
		var spans []reads.Span
		var total uint64
		for i, n := range rapid.SliceOf(rapid.Uint64Range(0, 8<<20)).Draw(t, "bytes") {
			spans = append(spans, reads.Span{From: uint64(i) << 24, To: uint64(i) << 25, Bytes: n})
			total += n
		}
		var joined []reads.Span
		from, to := make([]uint64, s.fromCards), make([]uint64, s.toCards)
		for _, p := range s.cut(spans) {
			if p.Bytes == 0 || p.Bytes > s.pieceBytesMost {
				t.Fatalf("a piece has %d bytes", p.Bytes)
			}
			from[p.fromCard] += p.Bytes
			to[p.toCard] += p.Bytes
			if i := len(joined) - 1; i >= 0 && joined[i].From+joined[i].Bytes == p.From && joined[i].To+joined[i].Bytes == p.To {
				joined[i].Bytes += p.Bytes
			} else {
				joined = append(joined, p.Span)
			}
		}
		spans = slices.DeleteFunc(spans, func(s reads.Span) bool { return s.Bytes == 0 })
		if !slices.Equal(joined, spans) {
			t.Fatalf("the pieces cover %v, want %v", joined, spans)
		}
		for _, load := range [][]uint64{from, to} {
			if slices.Max(load) > max(total/uint64(len(load))+shareAlignment, 2*shareBytesLeast) {
				t.Fatalf("the cards carry %v", load)
			}
		}
	})
}

// Several sources feed one ring in a fixed order, so each sees only some of its turns.
func TestShortReadsTakeTurnsWithAnyNumberOfSources(t *testing.T) {
	const cards, share = 4, 25
	for sources := uint32(1); sources <= 32; sources++ {
		var from, to [cards]int
		for i := range uint32(cards * share) {
			pieces := spread{cards, cards, i * sources, 1 << 30}.cut([]reads.Span{{Bytes: 4096}})
			equal(t, "pieces", len(pieces), 1)
			from[pieces[0].fromCard]++
			to[pieces[0].toCard]++
		}
		if max(slices.Max(from[:]), slices.Max(to[:])) > share*3/2 {
			t.Errorf("%d sources: the cards carry %v and %v reads", sources, from, to)
		}
	}
}
