package ring

import (
	"encoding/binary"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"kvferry/kv"
)

// The tables share one buffer, so a permit that trusted its address would accept pages outside the grant.
func TestAPermitJudgesEachTableByItsOwnUnits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		granted := []uint32{0, 1, 2, 5}
		p, err := newPermit([]kv.Range{{UnitStride: 16, Bytes: 16, Count: [2]uint32{1, 1}, Runs: kv.PackPages(granted)}})
		if err != nil {
			t.Fatal(err)
		}
		units := make([]byte, 3*unitBytes)
		for range 10 {
			binary.LittleEndian.PutUint32(units[unitBytes*rapid.IntRange(0, 2).Draw(t, "changed"):], rapid.Uint32Range(0, 5).Draw(t, "unit"))
			piece := Piece{UnitStride: 16, Bytes: 16, Count: [2]uint64{1, 1}, FirstUnit: rapid.Uint64Range(0, 1).Draw(t, "first"), Units: rapid.Uint64Range(1, 2).Draw(t, "units")}
			table, want := Table{Units: units}, true
			for _, field := range piece.fields() {
				table.Pieces = binary.LittleEndian.AppendUint64(table.Pieces, *field)
			}
			for i := range piece.Units {
				want = want && slices.Contains(granted, table.Unit(piece.FirstUnit+i))
			}
			if err := p.covers(table); (err == nil) != want {
				t.Fatalf("units %v of piece %+v: got %v, want accepted to be %v", units, piece, err, want)
			}
		}
	})
}
