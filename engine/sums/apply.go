package sums

import (
	"encoding/binary"

	"kvferry/engine/checksum"
	"kvferry/engine/packing"
)

const (
	listedBytes = 8  // a page, and the number of its first row
	resultBytes = 16 // a piece's sum, and the bytes that were read for it

	// The CPU cannot foresee the next page, so it is asked for the bytes that come aheadBytes later. Within a unit of
	// longUnitBytes, those are the next ones in memory. python/native/host_copy.c does the same.
	aheadBytes    = 2 << 10
	longUnitBytes = 32 << 10
)

// Apply carries out an order on mapped memory, as an engine would.
func (o *Order) Apply(cache func(region uint64) []byte) Answer {
	weights := checksum.WeightsOf(o.Columns)
	results := make([]byte, 0, o.Table.Len()*resultBytes)
	for n := range o.Table.Len() {
		p := o.Table.Piece(n)
		sum, read := sumPiece(&p, cache(p.Region), o.Table.Units[p.FirstUnit*listedBytes:][:p.Units*listedBytes], &weights)
		results = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(results, sum), read)
	}
	return Answer{Order: o.ID, Results: results}
}

func sumPiece(p *packing.Piece, region, units []byte, weights *checksum.Weights) (sum, read uint64) {
	rows := withJoinedRows(*p)
	lines := checksum.Lines(rows.Bytes)
	for ; len(units) > 0; units = units[listedBytes:] {
		page, first := uint64(binary.LittleEndian.Uint32(units)), uint64(binary.LittleEndian.Uint32(units[4:]))
		line, ahead := p.At+first*p.Count[1]*checksum.Lines(p.Bytes), aheadOf(p, units)
		for i := range rows.Count[0] {
			for j := range rows.Count[1] {
				row := region[p.Offset+page*p.UnitStride+i*p.Stride[0]+j*p.Stride[1]:][:rows.Bytes]
				sum += weights.Row(row, line, ahead)
				read, line = read+rows.Bytes, line+lines
			}
		}
	}
	return sum, read
}

// withJoinedRows returns a piece whose units have the same sums, in as few rows as possible.
func withJoinedRows(p packing.Piece) packing.Piece {
	for _, level := range []int{1, 0} {
		isAdjacent := p.Count[level] == 1 || p.Stride[level] == p.Bytes
		if !isAdjacent || !checksum.IsWhole(p.Bytes) {
			break
		}
		p.Bytes, p.Count[level] = p.Bytes*p.Count[level], 1
	}
	return p
}

// aheadOf returns the distance from the first of some units to the bytes that will be needed soon. It may wrap around.
func aheadOf(p *packing.Piece, units []byte) uint64 {
	unitBytes := max(1, p.Count[0]*p.Count[1]*p.Bytes)
	later := listedBytes * (1 + (aheadBytes-1)/unitBytes)
	if unitBytes >= longUnitBytes || later >= uint64(len(units)) {
		return aheadBytes
	}
	return (uint64(binary.LittleEndian.Uint32(units[later:])) - uint64(binary.LittleEndian.Uint32(units))) * p.UnitStride
}
