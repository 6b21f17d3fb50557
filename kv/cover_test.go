package kv

import (
	"maps"
	"testing"

	"pgregory.net/rapid"
)

// coveredByte names a byte as a checksum does: by its box, layer, row, head and column.
type coveredByte struct {
	box, layer        int
	row, head, column uint64
}

func addCovered(t *rapid.T, to map[coveredByte]where, rows []Covered) {
	for _, c := range rows {
		for _, x := range c.Tensors {
			for _, u := range c.Units {
				for n := range x.Rows * x.Heads * x.Bytes {
					row, head, column := n/x.Bytes/x.Heads, n/x.Bytes%x.Heads, n%x.Bytes
					b := coveredByte{x.Box, x.Layer, uint64(u.First) + row, head, column}
					if _, twice := to[b]; twice {
						t.Fatalf("%+v is covered twice", b)
					}
					to[b] = where{x.Region, x.Offset + uint64(u.Page)*x.UnitStride + row*x.RowStride + head*x.HeadStride + column}
				}
			}
		}
	}
}

// So sums are equal after the copies, whatever the layouts, and each copied byte is in one of them.
func TestBothSidesCoverExactlyTheCopiedBytesUnderTheSameNames(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawFixture(t)
		receiver := rapid.SampledFrom(s.fit.Receivers(s.route)).Draw(t, "receiver")
		for _, w := range s.fit.Writers(s.route, receiver, s.prefix, s.length) {
			p, _ := s.fit.Pair(s.route, w, receiver, s.prefix, s.length)
			sent, received, copied := map[coveredByte]where{}, map[coveredByte]where{}, map[where]where{}
			for _, c := range s.chunks {
				c.Source = *s.source[w]
				copies, err := p.Copies(c, s.target[receiver])
				if err != nil {
					t.Fatal(err)
				}
				for _, c := range copies {
					c.expand(func(source, target uint64) {
						for b := uint64(0); b < c.Bytes && c.Component != ""; b++ {
							copied[where{c.Target.Region, target + b}] = where{c.Source.Region, source + b}
						}
					})
				}
				if addCovered(t, sent, s.fit.prefill.Cover(w, p.Boxes, c)); len(sent) != len(copied) {
					t.Fatalf("up to chunk %+v: got %d bytes covered, want the %d that are copied", c, len(sent), len(copied))
				}
			}
			addCovered(t, received, s.fit.decode.Cover(receiver, p.Boxes, Chunk{To: s.length, Last: true, Source: *s.target[receiver]}))
			named := map[where]where{}
			for b, target := range received {
				named[target] = sent[b]
			}
			if len(received) != len(sent) || !maps.Equal(named, copied) {
				t.Fatalf("writer %v: the %d bytes at the receiver are not paired with the %d at the writer as the copies pair them", w, len(received), len(sent))
			}
		}
	})
}
