package checksum

import (
	"bytes"
	"math"
	"testing"

	"pgregory.net/rapid"
)

func TestARowHasThePlainSumAtAnyLengthAndAlignment(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := WeightsOf(rapid.SliceOfN(rapid.Byte(), lineBytes, lineBytes).Draw(t, "columns"))
		pool := rapid.SliceOfN(rapid.Byte(), 5*lineBytes, 5*lineBytes).Draw(t, "pool")
		start, line, ahead := rapid.IntRange(0, 63).Draw(t, "start"), rapid.Uint64().Draw(t, "line"), rapid.Uint64().Draw(t, "ahead")
		for end := start; end <= len(pool); end++ {
			if got, want := w.Row(pool[start:end], line, ahead), w.plainLines(pool[start:end], line); got != want {
				t.Fatalf("%d bytes: got %x, want %x", end-start, got, want)
			}
		}
	})
}

func TestTheLargestWordsAndLinesWrapAlike(t *testing.T) {
	row := bytes.Repeat([]byte{0xff}, 1<<20)
	w := WeightsOf(row)
	if got, want := w.Row(row, math.MaxUint64-9, 0), w.plainLines(row, math.MaxUint64-9); got != want {
		t.Errorf("got %x, want %x", got, want)
	}
}
