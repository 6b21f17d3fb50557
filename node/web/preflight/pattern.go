package preflight

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"

	"kvferry/kv"
	"kvferry/transport/rdma"
)

// A pattern consists of pages of rows. The two sides space their rows differently, as engines with different
// layouts do, and leave a margin at both ends.
const (
	rowBytes      = 2048
	pageRows      = 16
	sourceStride  = rowBytes + 64
	targetStride  = rowBytes + 192
	margin        = 4096
	pagesPerWrite = 32
)

// pattern defines the memory of both sides of a data check.
type pattern struct {
	seed  [32]byte
	pages uint32
}

// newPattern rounds the payload up to whole pages.
func newPattern(seed [32]byte, payload uint64) pattern {
	return pattern{seed, uint32((cmp.Or(payload, bytesDefault)-1)/(pageRows*rowBytes) + 1)}
}

func (p pattern) rows() uint64 { return uint64(p.pages) * pageRows }

func (p pattern) size(stride uint64) uint64 { return 2*margin + p.rows()*stride }

// grant derives the grant's ID from the seed, so that no request can direct a write at the grant of a room.
func (p pattern) grant() rdma.GrantID {
	sum := sha256.Sum256(p.seed[:])
	return rdma.GrantID(sum[:16])
}

// noise returns the initial content of the side with the given stride.
func (p pattern) noise(stride uint64) *rand.ChaCha8 {
	return rand.NewChaCha8(sha256.Sum256(fmt.Append(nil, p.seed, stride)))
}

func (p pattern) ranges() []kv.Range {
	return []kv.Range{{
		Offset: margin, UnitStride: pageRows * targetStride, Bytes: rowBytes,
		Count: [2]uint32{pageRows, 1}, Stride: [2]uint64{targetStride}, Runs: []kv.Run{{Count: p.pages, Step: 1}},
	}}
}

// copies returns one copy for each write.
func (p pattern) copies() (all []kv.Copy) {
	place := func(stride uint64) kv.Place {
		return kv.Place{Offset: margin, UnitStride: pageRows * stride, Stride: [2]uint64{stride}}
	}
	for first := uint32(0); first < p.pages; first += pagesPerWrite {
		all = append(all, kv.Copy{
			Source: place(sourceStride), Target: place(targetStride), Bytes: rowBytes, Count: [2]uint32{pageRows, 1},
			Runs: []kv.PairRun{{Source: first, Target: first, Count: min(pagesPerWrite, p.pages-first), SourceStep: 1, TargetStep: 1}},
		})
	}
	return all
}

// verify compares every byte of the target: rows must equal the source's, and all else must be unchanged.
func (p pattern) verify(target []byte) error {
	source, initial := p.noise(sourceStride), p.noise(targetStride)
	var sent, want [margin]byte
	var offset, inside, outside, first int
	compare := func(sourceBytes, targetBytes, moved int) {
		_, _ = source.Read(sent[:sourceBytes]) // never fails
		_, _ = initial.Read(want[:targetBytes])
		copy(want[:], sent[:moved])
		if got := target[offset:][:targetBytes]; !bytes.Equal(got, want[:targetBytes]) {
			for i := range got {
				if inside+outside == 0 {
					first = offset + i
				}
				if got[i] != want[i] && i < moved {
					inside++
				} else if got[i] != want[i] {
					outside++
				}
			}
		}
		offset += targetBytes
	}
	compare(margin, margin, 0)
	for range p.rows() {
		compare(sourceStride, targetStride, rowBytes)
	}
	compare(margin, margin, 0)
	if inside+outside > 0 {
		return fmt.Errorf("wrong bytes: %d in the rows and %d around them, the first at offset %d", inside, outside, first)
	}
	return nil
}
