package packing

import (
	"encoding/binary"
	"fmt"
	"slices"

	"kvferry/kv"
)

// Table says where the bytes of a slot lie in one engine's cache. It has the same form between nodes and in
// an order, and a GPU reads it as it is; see Order in engine.proto.
type Table struct{ Pieces, Units []byte }

// Piece is one entry of a Table.
type Piece struct {
	Region, Offset, UnitStride uint64
	Bytes                      uint64
	Count, Stride              [2]uint64
	FirstUnit, Units           uint64
	At                         uint64 // in the slot; in the order of a sum, the key
}

const (
	pieceFields = 11
	unitBytes   = 4

	// PieceBytes is the size of a piece in a Table.
	PieceBytes = 8 * pieceFields
)

// Append appends the piece to the pieces of a Table.
func (p *Piece) Append(to []byte) []byte {
	for _, field := range [pieceFields]uint64{p.Region, p.Offset, p.UnitStride, p.Bytes, p.Count[0], p.Stride[0], p.Count[1], p.Stride[1], p.FirstUnit, p.Units, p.At} {
		to = binary.LittleEndian.AppendUint64(to, field)
	}
	return to
}

// Len returns the number of pieces.
func (t Table) Len() int { return len(t.Pieces) / PieceBytes }

// Piece returns piece i.
func (t Table) Piece(i int) Piece {
	b := t.Pieces[i*PieceBytes:][:PieceBytes]
	field := func(n int) uint64 { return binary.LittleEndian.Uint64(b[8*n:]) }
	return Piece{
		Region: field(0), Offset: field(1), UnitStride: field(2), Bytes: field(3),
		Count: [2]uint64{field(4), field(6)}, Stride: [2]uint64{field(5), field(7)}, FirstUnit: field(8), Units: field(9), At: field(10),
	}
}

// Unit returns unit i.
func (t Table) Unit(i uint64) uint32 { return binary.LittleEndian.Uint32(t.Units[i*unitBytes:]) }

// EachRow visits the rows of a valid table, with their offsets in a region and in the slot.
func (t Table) EachRow(visit func(region, offset, at, bytes uint64)) {
	for n := range t.Len() {
		p := t.Piece(n)
		for u := range p.Units {
			unit := p.Offset + uint64(t.Unit(p.FirstUnit+u))*p.UnitStride
			for i := range p.Count[0] {
				for j := range p.Count[1] {
					visit(p.Region, unit+i*p.Stride[0]+j*p.Stride[1], p.At, p.Bytes)
					p.At += p.Bytes
				}
			}
		}
	}
}

// Table returns where the bytes of the slot lie on one side.
func (k *Slot) Table(s Side) Table {
	t := Table{Pieces: make([]byte, 0, len(k.pieces)*PieceBytes)}
	for i := range k.pieces {
		p := &k.pieces[i]
		switch {
		case i == 0:
			t.Units = k.encoded.units(p, s)
		case p.first*unitBytes == uint64(len(t.Units)): // no earlier piece has its list
			t.Units = append(t.Units, k.encoded.units(p, s)...)
		}
		place := s.of(p.Copy)
		entry := Piece{
			Region: uint64(place.Region), Offset: place.Offset, UnitStride: place.UnitStride, Bytes: p.Bytes,
			Count: [2]uint64{uint64(p.Count[0]), uint64(p.Count[1])}, Stride: place.Stride, FirstUnit: p.first, Units: p.units, At: p.at,
		}
		t.Pieces = entry.Append(t.Pieces)
	}
	return t
}

// Lists keeps the units of the last list of runs on each side, because the parts of a room mostly have the same.
// Tables share those bytes, so nobody may modify them.
type Lists struct {
	source, target struct {
		list  runsID
		bytes []byte
	}
}

// units returns the units of a piece as a table has them. e may be nil.
func (e *Lists) units(p *piece, s Side) []byte {
	if e == nil {
		e = &Lists{}
	}
	last := &e.source
	if s == Target {
		last = &e.target
	}
	if id := idOf(p.Runs); id != last.list {
		last.list, last.bytes = id, slices.Clip(appendUnits(make([]byte, 0, p.units*unitBytes), p.Runs, s))
	}
	return last.bytes
}

func appendUnits(to []byte, runs []kv.PairRun, s Side) []byte {
	for i := range runs {
		r := &runs[i]
		unit, step := r.Source, r.SourceStep
		if s == Target {
			unit, step = r.Target, r.TargetStep
		}
		for range r.Count {
			to = binary.LittleEndian.AppendUint32(to, unit)
			unit += step
		}
	}
	return to
}

// Measure checks that a table from a peer is well formed, and packed into a slot of the given size as a
// Cursor would do it. It returns the end of the last piece, and the bytes of all pieces.
func (t Table) Measure(size uint64) (end, payload uint64, err error) {
	units := uint64(len(t.Units) / unitBytes)
	switch {
	case len(t.Pieces)%PieceBytes != 0 || t.Len() < 1 || t.Len() > PiecesMost:
		return 0, 0, fmt.Errorf("pieces: got %d bytes, want 1 to %d pieces of %d bytes", len(t.Pieces), PiecesMost, PieceBytes)
	case len(t.Units)%unitBytes != 0 || units > unitsMost:
		return 0, 0, fmt.Errorf("units: got %d bytes, want at most %d units of %d bytes", len(t.Units), unitsMost, unitBytes)
	}
	for i := range t.Len() {
		p, n := t.Piece(i), uint64(1)
		if p.FirstUnit > units || p.Units > units-p.FirstUnit {
			return 0, 0, fmt.Errorf("pieces[%d]: got %d units from unit %d on, want them among the %d units", i, p.Units, p.FirstUnit, units)
		}
		if p.At != alignUp(end) {
			return 0, 0, fmt.Errorf("pieces[%d].at: got %d, want %d", i, p.At, alignUp(end))
		}
		for _, factor := range [...]uint64{p.Units, p.Count[0], p.Count[1], p.Bytes} {
			if n *= min(factor, size+1); n == 0 || n > size-p.At {
				return 0, 0, fmt.Errorf("pieces[%d]: got %d units of %d rows of %d bytes, want 1 to %d bytes in all", i, p.Units, p.Count, p.Bytes, size-p.At)
			}
		}
		end, payload = p.At+n, payload+n
	}
	return end, payload, nil
}

// Gather copies the rows of a mapped cache into a slot, as an engine would.
func (t Table) Gather(cache func(region uint64) []byte, slot []byte) {
	t.EachRow(func(region, offset, at, bytes uint64) { copy(slot[at:][:bytes], cache(region)[offset:][:bytes]) })
}

// Scatter copies a slot into the rows of a mapped cache, as an engine would.
func (t Table) Scatter(cache func(region uint64) []byte, slot []byte) {
	t.EachRow(func(region, offset, at, bytes uint64) { copy(cache(region)[offset:][:bytes], slot[at:][:bytes]) })
}
