package paths

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"kvferry/kv"
)

func TestPiecesOfSharedRunsAreThoseOfEachRun(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		few := func() uint32 { return rapid.Uint32Range(1, 2).Draw(t, "number") }
		array := make([]kv.PairRun, 3)
		for i := range array {
			array[i] = kv.PairRun{Count: 1 + few(), SourceStep: few(), TargetStep: few()}
		}
		var copies []kv.Copy
		want := uint64(0)
		for range 5 {
			at := kv.Place{UnitStride: 8 * uint64(few())}
			c := kv.Copy{Source: at, Target: at, Bytes: 8, Count: [2]uint32{few(), 1}, Runs: array[few()-1:][:rapid.IntRange(0, 2).Draw(t, "runs")]}
			copies = append(copies, c)
			for run := range slices.Chunk(c.Runs, 1) {
				c.Runs = run
				want += Pieces([]kv.Copy{c})
			}
		}
		if got := Pieces(copies); got != want {
			t.Fatalf("got %d pieces, want %d", got, want)
		}
	})
}
