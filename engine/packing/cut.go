package packing

import (
	"slices"

	"kvferry/kv"
)

// piece is a copy whose rows lie in a slot without gaps, from byte at.
type piece struct {
	*kv.Copy
	at    uint64
	units uint64
	first uint64 // of its units in the table
}

func bytesPerUnit(c *kv.Copy) uint64 { return uint64(c.Count[0]) * uint64(c.Count[1]) * c.Bytes }

// Slot is a slot that is being filled with pieces.
type Slot struct {
	size    uint64 // of the slot
	pieces  []piece
	end     uint64            // of the last piece
	payload uint64            // the bytes of all pieces, without the gaps between them
	units   uint64            // in the table, which lists shared runs once
	listed  map[runsID]uint64 // the first unit of each list
	counter counter
	encoded *Lists // shared by the parts of a flow; may be nil
}

// NewSlot returns an empty Slot. The slots of one room should share their lists, which may be nil.
func NewSlot(size uint64, lists *Lists) *Slot {
	return &Slot{size: size, listed: map[runsID]uint64{}, encoded: lists}
}

// End returns the end of the last piece.
func (k *Slot) End() uint64 { return k.end }

// Payload returns the bytes of all pieces, without the gaps between them.
func (k *Slot) Payload() uint64 { return k.payload }

// runsID identifies a slice of runs. The copies of one plan share their slices.
type runsID struct {
	first *kv.PairRun
	n     int
}

func idOf(runs []kv.PairRun) runsID { return runsID{&runs[0], len(runs)} }

func alignUp(n uint64) uint64 { return (n + Align - 1) / Align * Align }

// space returns the bytes that are left for another piece.
func (k *Slot) space() uint64 {
	if len(k.pieces) == PiecesMost {
		return 0
	}
	return k.size - alignUp(k.end)
}

// postpones reports whether a copy should begin in the next slot, because this one is nearly full and would cut it.
func (k *Slot) postpones(c *kv.Copy) bool {
	return k.space() < k.size/spareShare && k.space() < k.counter.units(c.Runs)*bytesPerUnit(c)
}

// find returns where a list begins in the table, or else where it would.
func (k *Slot) find(runs []kv.PairRun) (first uint64, known bool) {
	if n := len(k.pieces); n > 0 && idOf(k.pieces[n-1].Runs) == idOf(runs) {
		return k.pieces[n-1].first, true
	}
	if first, known := k.listed[idOf(runs)]; known {
		return first, true
	}
	return k.units, false
}

func (k *Slot) add(c *kv.Copy, units uint64) {
	first, known := k.find(c.Runs)
	p := piece{Copy: c, at: alignUp(k.end), units: units, first: first}
	if !known {
		k.listed[idOf(c.Runs)] = first
		k.units += units
	}
	n := units * bytesPerUnit(p.Copy)
	k.pieces, k.end, k.payload = append(k.pieces, p), p.at+n, k.payload+n
}

// Cursor is the first byte of a write that is in no slot yet.
type Cursor struct {
	copies []kv.Copy // from the current one on
	run    int
	unit   uint32 // in the run
	i, j   uint32 // the row in the unit
	b      uint64 // the byte in the row
}

// NewCursor returns a Cursor at the first byte of some copies.
func NewCursor(copies []kv.Copy) Cursor { return Cursor{copies: copies} }

// Cut moves as much as fits into a slot, and reports whether that was all.
func (c *Cursor) Cut(k *Slot) (all bool) {
	k.pieces = slices.Grow(k.pieces, min(len(c.copies), PiecesMost-len(k.pieces)))
	for len(c.copies) > 0 {
		x := &c.copies[0]
		if c.run == len(x.Runs) {
			*c = Cursor{copies: c.copies[1:]}
			continue
		}
		if c.beginsCopy() && k.postpones(x) {
			return false
		}
		whole := c.i == 0 && c.j == 0 && c.b == 0 && k.space() >= bytesPerUnit(x)
		if k.space() == 0 || whole && !c.cutUnits(k, x) || !whole && !c.cutRows(k, x) {
			return false
		}
	}
	return true
}

func (c *Cursor) beginsCopy() bool {
	return c.run == 0 && c.unit == 0 && c.i == 0 && c.j == 0 && c.b == 0
}

// cutUnits takes whole units, and reports whether the table had room for any.
func (c *Cursor) cutUnits(k *Slot, x *kv.Copy) bool {
	fit := k.space() / bytesPerUnit(x)
	if c.run == 0 && c.unit == 0 {
		_, listed := k.find(x.Runs)
		if all := k.counter.units(x.Runs); all <= fit && (listed || all <= unitsMost-k.units) {
			k.add(x, all)
			c.run = len(x.Runs)
			return true
		}
	}
	if fit = min(fit, unitsMost-k.units); fit == 0 {
		return false
	}
	some, taken := *x, uint64(0)
	for some.Runs = nil; taken < fit && c.run < len(x.Runs); {
		n := uint32(min(fit-taken, uint64(x.Runs[c.run].Count-c.unit)))
		some.Runs, taken = append(some.Runs, c.next(x, n)), taken+uint64(n)
		c.skip(x, n)
	}
	k.add(&some, taken)
	return true
}

// cutRows takes the largest box that begins at the cursor, lies in its unit and fits. It reports whether the
// table had room for it.
func (c *Cursor) cutRows(k *Slot, x *kv.Copy) bool {
	if k.units == unitsMost {
		return false
	}
	some, space, line := *x, k.space(), uint64(x.Count[1])*x.Bytes
	some.Runs = []kv.PairRun{c.next(x, 1)}
	for _, p := range []*kv.Place{&some.Source, &some.Target} {
		p.Offset += uint64(c.i)*p.Stride[0] + uint64(c.j)*p.Stride[1] + c.b
	}
	switch {
	case c.b > 0 || space < x.Bytes:
		some.Count, some.Bytes = [2]uint32{1, 1}, min(space, x.Bytes-c.b)
		c.b += some.Bytes
		if c.b == x.Bytes {
			c.b, c.j = 0, c.j+1
		}
	case c.j > 0 || space < line:
		some.Count = [2]uint32{1, uint32(min(space/x.Bytes, uint64(x.Count[1]-c.j)))}
		c.j += some.Count[1]
	default:
		some.Count[0] = uint32(min(space/line, uint64(x.Count[0]-c.i)))
		c.i += some.Count[0]
	}
	if c.j == x.Count[1] {
		c.j, c.i = 0, c.i+1
	}
	if c.i == x.Count[0] {
		c.i = 0
		c.skip(x, 1)
	}
	k.add(&some, 1)
	return true
}

// next returns the n units at the cursor, which must lie in its run.
func (c *Cursor) next(x *kv.Copy, n uint32) kv.PairRun {
	r := x.Runs[c.run]
	r.Source, r.Target, r.Count = r.Source+c.unit*r.SourceStep, r.Target+c.unit*r.TargetStep, n
	return r
}

func (c *Cursor) skip(x *kv.Copy, n uint32) {
	c.unit += n
	if c.unit == x.Runs[c.run].Count {
		c.run, c.unit = c.run+1, 0
	}
}

func unitsOf(runs []kv.PairRun) (n uint64) {
	for i := range runs {
		n += uint64(runs[i].Count)
	}
	return n
}

// counter counts the units of runs, once for neighbouring copies that share them.
type counter struct {
	last runsID
	n    uint64
}

func (c *counter) units(runs []kv.PairRun) uint64 {
	if id := idOf(runs); id != c.last {
		c.last, c.n = id, unitsOf(runs)
	}
	return c.n
}

// BytesOf returns how many bytes some copies move.
func BytesOf(copies []kv.Copy) (n uint64) {
	var count counter
	for i := range copies {
		if c := &copies[i]; len(c.Runs) > 0 {
			n += count.units(c.Runs) * bytesPerUnit(c)
		}
	}
	return n
}

// Side is one end of a copy.
type Side bool

// The sides.
const (
	Source Side = false
	Target Side = true
)

func (s Side) of(c *kv.Copy) *kv.Place {
	if s == Target {
		return &c.Target
	}
	return &c.Source
}

// Through returns the copies of the pieces, with one side replaced by a slot. With them the provider gathers
// from a mapped cache, or scatters into one.
func (k *Slot) Through(s Side, slot kv.Place) []kv.Copy {
	copies, done := make([]kv.Copy, len(k.pieces)), map[runsID][]kv.PairRun{}
	for i := range k.pieces {
		p, c := &k.pieces[i], &copies[i]
		*c = *p.Copy
		*s.of(c) = kv.Place{
			Region: slot.Region, Offset: slot.Offset + p.at, UnitStride: bytesPerUnit(p.Copy), Stride: [2]uint64{uint64(p.Count[1]) * p.Bytes, p.Bytes},
		}
		id := idOf(p.Runs)
		if done[id] == nil {
			done[id] = numbered(s, p.Runs)
		}
		c.Runs = done[id]
	}
	return copies
}

// numbered returns runs in which the units of one side count up from 0.
func numbered(s Side, runs []kv.PairRun) []kv.PairRun {
	out, n := make([]kv.PairRun, len(runs)), uint32(0)
	for i, r := range runs {
		if s == Target {
			r.Target, r.TargetStep = n, 1
		} else {
			r.Source, r.SourceStep = n, 1
		}
		out[i], n = r, n+r.Count
	}
	return out
}

// Between returns the one copy that moves the pieces from one slot to another.
func (k *Slot) Between(from, to kv.Place) []kv.Copy {
	return []kv.Copy{OneRow(from, to, k.end)}
}

// OneRow returns a copy of adjacent bytes.
func OneRow(from, to kv.Place, bytes uint64) kv.Copy {
	return kv.Copy{Source: from, Target: to, Bytes: bytes, Count: [2]uint32{1, 1}, Runs: []kv.PairRun{{Count: 1}}}
}

// RowTable returns the Table of one row, at the start of its slot.
func RowTable(row kv.Place, bytes uint64) Table {
	k := NewSlot(bytes, nil)
	k.add(new(OneRow(row, row, bytes)), 1)
	return k.Table(Source)
}
