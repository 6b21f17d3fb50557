package bench

import (
	"fmt"
	"math/rand/v2"
	"unsafe"
)

// sample is a random subset of a layout's rows. They are cleared before a measurement and verified
// after it.
type sample struct {
	layout *layout
	rows   []int // indexes for layout.row
}

func newSample(l *layout) *sample {
	all := l.writes * l.Batch
	s := &sample{layout: l, rows: make([]int, min(all, int(sampleBytes/l.Block)+1))}
	rng := rand.New(rand.NewPCG(3, 0))
	for i := range s.rows {
		s.rows[i] = rng.IntN(all) // duplicates are harmless
	}
	return s
}

func (s *sample) clear(target []byte) {
	for _, i := range s.rows {
		_, at := s.layout.row(i)
		clear(target[at:][:s.layout.Block])
	}
}

// check counts the sample's wrong bytes after n consecutive writes. `first` is the index of the first
// one, and the index wraps to 0 at the end of the layout. Rows in those writes must match the source.
// All other rows must still be zero.
func (s *sample) check(target []byte, first, n int) (checked, wrong uint64) {
	for _, i := range s.rows {
		behind := (i/s.layout.Batch - first%s.layout.writes + s.layout.writes) % s.layout.writes
		source, at := s.layout.row(i)
		row := target[at:][:s.layout.Block]
		for k := uint64(0); k < s.layout.Block; k += 8 {
			want := uint64(0)
			if behind < n {
				want = wordOf(source + k)
			}
			wrong += wrongBytes(*(*uint64)(unsafe.Pointer(&row[k])), want)
		}
		checked += s.layout.Block
	}
	return checked, wrong
}

// WrongBytesError reports that a provider delivered wrong bytes.
type WrongBytesError struct {
	Spec           Spec
	Wrong, Checked uint64
}

func (e *WrongBytesError) Error() string {
	return fmt.Sprintf("%d of %d checked bytes are wrong (%s rows of %d bytes)", e.Wrong, e.Checked, e.Spec.Rows, e.Spec.Block)
}

func wrongBytes(got, want uint64) (n uint64) {
	for x := got ^ want; x != 0; x >>= 8 {
		n += min(1, x&0xff)
	}
	return n
}
