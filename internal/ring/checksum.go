package ring

import (
	"crypto/sha256"
	"encoding/binary"

	"kvferry/transport/rdma"
)

// The checksum is linear in every byte, so the sums of any cut of the same rows add up to the same number. It sees
// every change within one word. It misses any other with a probability below 2^-26, and a fault that repeats meets new keys.
// Sum in engine.proto defines it.

const (
	lineBytes = 256
	lineWords = lineBytes / 4

	sumUnitBytes   = 8  // a page, and the number of its first row
	sumResultBytes = 16 // a piece's sum, and the bytes that were read for it
)

// mix is the finalizer of SplitMix64.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xBF58476D1CE4E5B9
	x = (x ^ x>>27) * 0x94D049BB133111EB
	return x ^ x>>31
}

// keyOf returns the key of one layer of a box. A grant's ID is new for each room, attempt and writer.
func keyOf(grant rdma.GrantID, box, layer int) uint64 {
	var in [len(grant) + 8]byte
	copy(in[:], grant[:])
	binary.LittleEndian.PutUint64(in[len(grant):], uint64(box)<<32|uint64(layer))
	digest := sha256.Sum256(in[:])
	return binary.LittleEndian.Uint64(digest[:])
}

// columnsOf returns the odd weights of a line's words, as an order has them.
func columnsOf(grant rdma.GrantID) []byte {
	const noBox = -2 // a metadata row has -1
	columns, first := make([]byte, 0, lineBytes), keyOf(grant, noBox, 0)
	for c := range uint64(lineWords) {
		columns = binary.LittleEndian.AppendUint32(columns, uint32(mix(first+c)>>32)|1)
	}
	return columns
}

// Apply carries out an order on mapped memory, as an engine would.
func (o *SumOrder) Apply(cache func(region uint64) []byte) SumAnswer {
	var columns [lineWords]uint64
	for c := range columns {
		columns[c] = uint64(binary.LittleEndian.Uint32(o.Columns[4*c:]))
	}
	results := make([]byte, 0, o.Table.Len()*sumResultBytes)
	for n := range o.Table.Len() {
		p := o.Table.Piece(n)
		sum, read := sumPiece(&p, cache(p.Region), o.Table.Units[p.FirstUnit*sumUnitBytes:][:p.Units*sumUnitBytes], &columns)
		results = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(results, sum), read)
	}
	return SumAnswer{Order: o.ID, Results: results}
}

func sumPiece(p *Piece, region, units []byte, columns *[lineWords]uint64) (sum, read uint64) {
	rowLines := p.Count[1] * ((p.Bytes + lineBytes - 1) / lineBytes)
	for ; len(units) > 0; units = units[sumUnitBytes:] {
		page, first := uint64(binary.LittleEndian.Uint32(units)), uint64(binary.LittleEndian.Uint32(units[4:]))
		line := p.At + first*rowLines
		for i := range p.Count[0] {
			for j := range p.Count[1] {
				row := region[p.Offset+page*p.UnitStride+i*p.Stride[0]+j*p.Stride[1]:][:p.Bytes]
				for read += p.Bytes; len(row) > 0; line++ {
					n := min(len(row), lineBytes)
					sum, row = sum+(mix(line)|1)*weigh(row[:n], columns), row[n:]
				}
			}
		}
	}
	return sum, read
}

// weigh adds the words of a line, each times the weight of its column.
func weigh(line []byte, columns *[lineWords]uint64) (sum uint64) {
	word := func(b []byte) uint64 { return uint64(binary.LittleEndian.Uint32(b)) }
	c := columns[:]
	for ; len(line) >= 16 && len(c) >= 4; line, c = line[16:], c[4:] {
		sum += word(line)*c[0] + word(line[4:])*c[1] + word(line[8:])*c[2] + word(line[12:])*c[3]
	}
	for i, b := range line {
		sum += uint64(b) << (i % 4 * 8) * c[i/4]
	}
	return sum
}
