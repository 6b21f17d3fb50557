package packing

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"kvferry/kv"
	"kvferry/transport/rdma"
)

// The tables share one buffer, so a permit that trusted its address would accept pages outside the grant.
func TestAPermitJudgesEachTableByItsOwnUnits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		granted := []uint32{0, 1, 2, 5}
		p, err := NewPermit([]kv.Range{{UnitStride: 16, Bytes: 16, Count: [2]uint32{1, 1}, Runs: kv.PackPages(granted)}})
		if err != nil {
			t.Fatal(err)
		}
		units := make([]byte, 3*unitBytes)
		for range 10 {
			binary.LittleEndian.PutUint32(units[unitBytes*rapid.IntRange(0, 2).Draw(t, "changed"):], rapid.Uint32Range(0, 5).Draw(t, "unit"))
			piece := Piece{UnitStride: 16, Bytes: 16, Count: [2]uint64{1, 1}, FirstUnit: rapid.Uint64Range(0, 1).Draw(t, "first"), Units: rapid.Uint64Range(1, 2).Draw(t, "units")}
			table, want := Table{Units: units}, true
			table.Pieces = piece.Append(nil)
			for i := range piece.Units {
				want = want && slices.Contains(granted, table.Unit(piece.FirstUnit+i))
			}
			if err := p.Covers(table); (err == nil) != want {
				t.Fatalf("units %v of piece %+v: got %v, want accepted to be %v", units, piece, err, want)
			}
		}
	})
}

// The layout of partialGrant.
const (
	grantLayers, grantPool = 2, 24
	grantRows, grantRow    = 4, 8
	grantPage              = grantRows * grantRow
)

// partialGrant returns a grant whose first and last pages have only some rows, as after a prefix and before an odd end.
func partialGrant(pages []uint32, firstRows, lastRows uint64) (ranges []kv.Range) {
	add := func(pages []uint32, row, rows uint64) {
		runs := kv.PackPages(pages)
		for layer := range uint32(grantLayers) {
			ranges = append(ranges, kv.Range{Region: layer, Offset: row * grantRow, UnitStride: grantPage, Bytes: rows * grantRow, Count: [2]uint32{1, 1}, Runs: runs})
		}
	}
	last := len(pages) - 1
	add(pages[:1], grantRows-firstRows, firstRows)
	add(pages[1:last], 0, grantRows)
	add(pages[last:], 0, lastRows)
	return ranges
}

// coversSlowly looks for each row of a table in each page of each range.
func coversSlowly(ranges []kv.Range, t Table) bool {
	all := true
	t.EachRow(func(region, offset, _, bytes uint64) {
		all = all && slices.ContainsFunc(ranges, func(r kv.Range) bool {
			pages, _ := kv.UnpackPages(r.Runs, grantPool)
			return uint64(r.Region) == region && slices.ContainsFunc(pages, func(page uint32) bool {
				start := r.Offset + uint64(page)*r.UnitStride
				return start <= offset && offset+bytes <= start+r.Bytes
			})
		})
	})
	return all
}

func TestAPermitAgreesWithTheSlowCheck(t *testing.T) {
	verdicts := map[bool]int{}
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 4))
		var pages []uint32
		for _, pair := range rng.Perm(grantPool / 2)[:1+rng.IntN(6)] {
			pages = append(pages, uint32(2*pair), uint32(2*pair+1))
		}
		ranges := partialGrant(pages, 1+rng.Uint64N(grantRows), 1+rng.Uint64N(grantRows))
		p, err := NewPermit(ranges)
		if err != nil {
			t.Fatal(err)
		}
		for range 10 { // a permit remembers its last list
			named := slices.Clone(pages)
			if rng.IntN(2) == 0 {
				named[rng.IntN(len(named))] = rng.Uint32N(grantPool)
			}
			var table Table
			table.Units, _ = binary.Append(nil, binary.LittleEndian, named)
			for range 1 + rng.IntN(2) {
				first := rng.Uint64N(2)
				piece := Piece{
					Region: rng.Uint64N(grantLayers), Offset: rng.Uint64N(grantRows) * grantRow, UnitStride: grantPage, Bytes: grantRow << rng.IntN(2),
					Count: [2]uint64{1, 1}, FirstUnit: first, Units: max(1, uint64(len(named))-first-rng.Uint64N(2)),
				}
				table.Pieces = piece.Append(table.Pieces)
			}
			want := coversSlowly(ranges, table)
			verdicts[want]++
			if err := p.Covers(table); (err == nil) != want {
				t.Fatalf("seed %d: pages %v under a grant of %v: got %v, want accepted to be %v", seed, named, pages, err, want)
			}
		}
	}
	if min(verdicts[true], verdicts[false]) < 2000 {
		t.Errorf("got the verdicts %v, want thousands of each", verdicts)
	}
}

func TestPartialPagesLeaveOnlyTheEndsOfAListToEachLayer(t *testing.T) {
	pages := []uint32{20, 3, 17, 9, 1, 14, 6, 11}
	p, err := NewPermit(partialGrant(pages, 3, 3))
	if err != nil {
		t.Fatal(err)
	}
	units, _ := binary.Append(nil, binary.LittleEndian, pages)
	row := rdma.Range{Offset: grantRow, UnitStride: grantPage, Bytes: grantRow, Count: [2]uint32{1, 1}, Runs: unitZero}
	got := p.unproven(&row, p.list(Table{Units: units}, &Piece{Units: uint64(len(pages))}))
	if want := []rdma.PairRun{{Target: 20, Count: 1, TargetStep: 1}, {Target: 11, Count: 1, TargetStep: 1}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// Each piece is a granted range with up to two fields changed.
func TestAPermitJudgesNearMissesAsACompiledGrantDoes(t *testing.T) {
	verdicts := map[bool]int{}
	for seed := range uint64(20000) {
		rng := rand.New(rand.NewPCG(seed, 5))
		r := kv.Range{
			Region: 1, Offset: 8, UnitStride: 256, Bytes: 4 + rng.Uint64N(5), Count: [2]uint32{1 + rng.Uint32N(2), 1 + rng.Uint32N(2)},
			Stride: [2]uint64{16 + rng.Uint64N(2), 8}, Runs: []kv.Run{{First: 1, Count: 1}},
		}
		piece := pieceOf(&r)
		fields := []*uint64{&piece.Region, &piece.Offset, &piece.UnitStride, &piece.Bytes, &piece.Count[0], &piece.Count[1], &piece.Stride[0], &piece.Stride[1]}
		for range rng.IntN(3) {
			field := fields[rng.IntN(len(fields))]
			*field = max(1, *field+rng.Uint64N(3)-1)
		}
		p, err := NewPermit([]kv.Range{r})
		if err != nil {
			t.Fatal(err)
		}
		whole, err := compile(p.ranges()...)
		if err != nil {
			t.Fatal(err)
		}
		table, want := Table{Pieces: piece.Append(nil), Units: []byte{1, 0, 0, 0}}, true
		table.EachRow(func(region, offset, _, bytes uint64) {
			row := rdma.Range{Region: rdma.RegionID(region), Offset: offset, Bytes: bytes, Count: [2]uint32{1, 1}, Runs: unitZero}
			want = want && whole.CoversRange("", &row) == nil
		})
		verdicts[want]++
		if err := p.Covers(table); (err == nil) != want {
			t.Fatalf("seed %d: piece %+v under %+v: got %v, want accepted to be %v", seed, piece, r, err, want)
		}
	}
	if min(verdicts[true], verdicts[false]) < 2000 {
		t.Errorf("got the verdicts %v, want thousands of each", verdicts)
	}
}

// pieceOf returns the rows of a range in a table's first unit.
func pieceOf(r *kv.Range) Piece {
	return Piece{
		Region: uint64(r.Region), Offset: r.Offset, UnitStride: r.UnitStride, Bytes: r.Bytes,
		Count: [2]uint64{uint64(r.Count[0]), uint64(r.Count[1])}, Stride: r.Stride, Units: 1,
	}
}

func TestPiecesAsGrantedNeedNoCompiledRows(t *testing.T) {
	ranges := partialGrant([]uint32{20, 3, 17, 9}, 3, 2)
	p, err := NewPermit(ranges)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range slices.Concat(ranges, ranges) {
		piece := pieceOf(&r)
		if err := p.Covers(Table{piece.Append(nil), binary.LittleEndian.AppendUint32(nil, r.Runs[0].First)}); err != nil {
			t.Fatal(err)
		}
	}
	if p.whole != nil || slices.ContainsFunc(p.groups, func(g *group) bool { return g.shape != nil }) {
		t.Error("the permit has compiled rows")
	}
}
