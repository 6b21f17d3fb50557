package packing

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

const poolUnits = 24

// randomCopies returns copies of a few layers that share their runs, and the grant that covers exactly their
// targets. Each side has one region of the returned size.
func randomCopies(rng *rand.Rand) (copies []kv.Copy, ranges []kv.Range, size uint64) {
	var pairs []kv.PairRun
	var runs []kv.Run
	for unit := uint32(0); unit < poolUnits-8; unit += 8 {
		r := kv.PairRun{Source: rng.Uint32N(12), Target: unit + rng.Uint32N(2), Count: 1 + rng.Uint32N(3), SourceStep: 1, TargetStep: 1 + rng.Uint32N(2)}
		pairs, runs = append(pairs, r), append(runs, kv.Run{First: r.Target, Count: r.Count, Step: r.TargetStep})
	}
	for range 1 + rng.IntN(4) {
		c := kv.Copy{Bytes: 1 + rng.Uint64N(70), Count: [2]uint32{1 + rng.Uint32N(3), 1 + rng.Uint32N(3)}, Runs: pairs}
		for _, p := range []*kv.Place{&c.Source, &c.Target} {
			p.Offset, p.Stride[1] = size, c.Bytes+rng.Uint64N(3)
			p.Stride[0] = uint64(c.Count[1])*p.Stride[1] + rng.Uint64N(3)
			p.UnitStride = uint64(c.Count[0])*p.Stride[0] + rng.Uint64N(3)
		}
		size += poolUnits * max(c.Source.UnitStride, c.Target.UnitStride)
		t := c.Target
		copies = append(copies, c)
		ranges = append(ranges, kv.Range{Offset: t.Offset, UnitStride: t.UnitStride, Bytes: c.Bytes, Count: c.Count, Stride: t.Stride, Runs: runs})
	}
	return copies, ranges, size
}

// writeAll carries out copies as a provider does.
func writeAll(copies []kv.Copy, from, to []byte) {
	for _, c := range copies {
		wire := rdma.Copy{Bytes: c.Bytes, Count: c.Count}
		wire.Source = rdma.Place{Offset: c.Source.Offset, UnitStride: c.Source.UnitStride, Stride: c.Source.Stride}
		wire.Target = rdma.Place{Offset: c.Target.Offset, UnitStride: c.Target.UnitStride, Stride: c.Target.Stride}
		for _, r := range c.Runs {
			wire.Runs = append(wire.Runs, rdma.PairRun(r))
		}
		for rows := rdma.RowsOf(&wire); rows.Next(); {
			copy(to[rows.Target:][:rows.Bytes], from[rows.Source:])
		}
	}
}

func cutAll(copies []kv.Copy, size uint64) (all []*Slot) {
	var shared Lists
	for c, done := NewCursor(copies), false; !done; {
		k := NewSlot(size, &shared)
		done, all = c.Cut(k), append(all, k)
	}
	return all
}

// Whichever side has a ring, and wherever a slot ends, the parts move what the copies would.
func TestPartsMoveExactlyTheBytesOfTheirCopies(t *testing.T) {
	for seed := range uint64(1000) {
		rng := rand.New(rand.NewPCG(seed, 1))
		copies, ranges, size := randomCopies(rng)
		from, want, slot := make([]byte, size), make([]byte, size), make([]byte, Align<<rng.IntN(9))
		for i := range from {
			from[i] = byte(1 + rng.IntN(255))
		}
		writeAll(copies, from, want)
		grant, err := NewPermit(ranges)
		if err != nil {
			t.Fatal(err)
		}
		got, moved := make([]byte, size), uint64(0)
		for _, k := range cutAll(copies, uint64(len(slot))) {
			end, payload, err := k.Table(Target).Measure(k.size)
			if err != nil || end != k.end || payload != k.payload || grant.Covers(k.Table(Target)) != nil {
				t.Fatalf("seed %d: the receiver refuses a part, or measures %d and %d bytes: %v", seed, end, payload, err)
			}
			if moved += payload; rng.IntN(2) == 0 {
				k.Table(Source).Gather(func(uint64) []byte { return from }, slot)
			} else {
				writeAll(k.Through(Target, kv.Place{}), from, slot)
			}
			if rng.IntN(2) == 0 {
				k.Table(Target).Scatter(func(uint64) []byte { return got }, slot)
			} else {
				writeAll(k.Through(Source, kv.Place{}), slot, got)
			}
		}
		if !bytes.Equal(got, want) || moved != BytesOf(copies) {
			t.Fatalf("seed %d: wrong bytes, or %d moved, want %d", seed, moved, BytesOf(copies))
		}
	}
}

func TestSmallCopiesStayWholeAndSlotsNearlyFull(t *testing.T) {
	const slot = 1 << 20
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 5))
		layer := kv.Copy{Bytes: 256, Count: [2]uint32{1, 1}, Runs: []kv.PairRun{{Count: 8 + rng.Uint32N(1000), SourceStep: 1, TargetStep: 1}}}
		small := BytesOf([]kv.Copy{layer}) <= slot/spareShare
		parts := cutAll(slices.Repeat([]kv.Copy{layer}, 160), slot)
		for i, k := range parts {
			if small && (len(k.listed) != 1 || idOf(k.pieces[0].Runs) != idOf(layer.Runs)) {
				t.Fatalf("seed %d: part %d has %d lists, want only that of the layers", seed, i, len(k.listed))
			}
			if i < len(parts)-1 && k.end < slot-slot/spareShare {
				t.Fatalf("seed %d: part %d has only %d of %d bytes", seed, i, k.end, slot)
			}
		}
	}
}

func TestTablesStayWithinTheirLimitsAndFitAMessage(t *testing.T) {
	const messageMost = 256 << 10 // of node/remoting
	var copies []kv.Copy
	for _, units := range []uint32{1, 32, 3*unitsMost + 1} {
		for range min(3*PiecesMost, 3*unitsMost/units+1) {
			copies = append(copies, kv.Copy{Bytes: 1, Count: [2]uint32{1, 1}, Runs: []kv.PairRun{{Count: units, SourceStep: 1, TargetStep: 1}}})
		}
	}
	moved, largest := uint64(0), 0
	for _, k := range cutAll(copies, 16<<20) {
		table := k.Table(Target)
		if _, _, err := table.Measure(k.size); err != nil {
			t.Fatal(err)
		}
		moved, largest = moved+k.payload, max(largest, proto.Size(&messages.RingFilled{Pieces: table.Pieces, Units: table.Units}))
	}
	if moved != BytesOf(copies) || largest < PiecesMost*PieceBytes+unitsMost*unitBytes || largest > messageMost-4096 {
		t.Errorf("%d of %d bytes moved, and the largest message has %d bytes", moved, BytesOf(copies), largest)
	}
}

// checkTable fails if a table is accepted although a row lies outside its grant or its slot. It reports
// whether the table was accepted.
func checkTable(t *testing.T, table Table, copies []kv.Copy, ranges []kv.Range, size, slotBytes uint64) bool {
	grant, err := NewPermit(ranges)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := table.Measure(slotBytes); err != nil || grant.Covers(table) != nil {
		return false
	}
	granted := make([]byte, size)
	writeAll(copies, bytes.Repeat([]byte{1}, int(size)), granted)
	table.EachRow(func(region, offset, at, n uint64) {
		if region != 0 || offset > size || offset+n > size || at+n > slotBytes || slices.Contains(granted[offset:offset+n], 0) {
			t.Fatalf("accepted %d bytes from %d of the slot to %d of region %d", n, at, offset, region)
		}
	})
	return true
}

func TestNoChangedTableWritesOutsideItsGrant(t *testing.T) {
	accepted := 0
	const tries = 10_000
	for seed := range uint64(tries) {
		rng := rand.New(rand.NewPCG(seed, 2))
		copies, ranges, size := randomCopies(rng)
		table := cutAll(copies, 1024)[0].Table(Target)
		if field := table.Pieces[8*rng.IntN(len(table.Pieces)/8):]; rng.IntN(4) > 0 {
			changes := []uint64{1, 2, 16, ^uint64(0), 1 << 32, 1 << 63, rng.Uint64N(size), -rng.Uint64N(size)}
			binary.LittleEndian.PutUint64(field, binary.LittleEndian.Uint64(field)+changes[rng.IntN(len(changes))])
		} else {
			table.Units[rng.IntN(len(table.Units))] += byte(1 + rng.IntN(3))
		}
		if checkTable(t, table, copies, ranges, size, 1024) {
			accepted++
		}
	}
	if accepted == 0 || accepted > tries/2 {
		t.Errorf("%d of %d changed tables were accepted, want some, but not most", accepted, tries)
	}
}

func FuzzTable(f *testing.F) {
	copies, ranges, size := randomCopies(rand.New(rand.NewPCG(1, 3)))
	for _, k := range cutAll(copies, 256) {
		f.Add(k.Table(Target).Pieces, k.Table(Target).Units)
	}
	f.Fuzz(func(t *testing.T, pieces, units []byte) {
		checkTable(t, Table{pieces, units}, copies, ranges, size, 256)
	})
}
