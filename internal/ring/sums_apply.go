package ring

import (
	"encoding/binary"

	"kvferry/internal/checksum"
)

const (
	sumUnitBytes   = 8  // a page, and the number of its first row
	sumResultBytes = 16 // a piece's sum, and the bytes that were read for it
)

// Apply carries out an order on mapped memory, as an engine would.
func (o *SumOrder) Apply(cache func(region uint64) []byte) SumAnswer {
	weights := checksum.WeightsOf(o.Columns)
	results := make([]byte, 0, o.Table.Len()*sumResultBytes)
	for n := range o.Table.Len() {
		p := o.Table.Piece(n)
		sum, read := sumPiece(&p, cache(p.Region), o.Table.Units[p.FirstUnit*sumUnitBytes:][:p.Units*sumUnitBytes], &weights)
		results = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(results, sum), read)
	}
	return SumAnswer{Order: o.ID, Results: results}
}

func sumPiece(p *Piece, region, units []byte, weights *checksum.Weights) (sum, read uint64) {
	lines := checksum.Lines(p.Bytes)
	for ; len(units) > 0; units = units[sumUnitBytes:] {
		page, first := uint64(binary.LittleEndian.Uint32(units)), uint64(binary.LittleEndian.Uint32(units[4:]))
		line := p.At + first*p.Count[1]*lines
		for i := range p.Count[0] {
			for j := range p.Count[1] {
				row := region[p.Offset+page*p.UnitStride+i*p.Stride[0]+j*p.Stride[1]:][:p.Bytes]
				sum += weights.Row(row, line)
				read, line = read+p.Bytes, line+lines
			}
		}
	}
	return sum, read
}
