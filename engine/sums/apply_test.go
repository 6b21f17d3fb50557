package sums

import (
	"encoding/binary"
	"math/rand/v2"
	"testing"

	"kvferry/engine/checksum"
	"kvferry/engine/packing"
)

func TestAPieceHasTheSumOfItsSingleRows(t *testing.T) {
	chance := rand.New(rand.NewPCG(1, 2))
	region, weights := noise(chance, 1<<20), checksum.WeightsOf(checksum.Columns([16]byte{1}))
	gap := func() uint64 { return []uint64{0, 0, 4, 256}[chance.IntN(4)] }
	for range 3000 {
		p := packing.Piece{Offset: chance.Uint64N(64), At: chance.Uint64(), Bytes: []uint64{2, 128, 256, 300, 512, 1152}[chance.IntN(6)]}
		p.Count = [2]uint64{1 + chance.Uint64N(4), 1 + chance.Uint64N(4)}
		inner := chance.IntN(2)
		p.Stride[inner] = p.Bytes + gap()
		p.Stride[1-inner] = p.Count[inner]*p.Stride[inner] + gap()
		p.UnitStride = 32 << 10
		var units []byte
		var want, wantRead uint64
		for range 1 + chance.IntN(5) {
			page, first := chance.Uint64N(30), chance.Uint64N(1000)
			units = binary.LittleEndian.AppendUint64(units, first<<32|page)
			for i := range p.Count[0] {
				for j := range p.Count[1] {
					row := region[p.Offset+page*p.UnitStride+i*p.Stride[0]+j*p.Stride[1]:][:p.Bytes]
					want += weights.Row(row, p.At+((first+i)*p.Count[1]+j)*checksum.Lines(p.Bytes), 0)
					wantRead += p.Bytes
				}
			}
		}
		if got, read := sumPiece(&p, region, units, &weights); got != want || read != wantRead {
			t.Fatalf("%+v: got the sum %x of %d bytes, want %x of %d", p, got, read, want, wantRead)
		}
	}
}
