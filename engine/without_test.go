package engine

import (
	"math/rand/v2"
	"testing"
)

func TestWithoutLeavesExactlyTheUnsharedBytes(t *testing.T) {
	chance := rand.New(rand.NewPCG(1, 2))
	draw := func() *Memory {
		m := &Memory{}
		for range chance.IntN(5) {
			from := chance.Uint64N(20)
			m.extents = append(m.extents, Span{File: [2]uint64{0, chance.Uint64N(2)}, From: from, To: from + 1 + chance.Uint64N(12)})
		}
		return m
	}
	bits := func(spans []Span) (set uint64) {
		for _, s := range spans {
			set |= (1<<s.To - 1<<s.From) << (32 * s.File[1])
		}
		return set
	}
	for range 5000 {
		m, a, b := draw(), draw(), draw()
		if got := m.Without(a, b); bits(got) != bits(m.extents)&^bits(a.extents)&^bits(b.extents) {
			t.Fatalf("%v without %v and %v: got %v", m.extents, a.extents, b.extents, got)
		}
	}
}
