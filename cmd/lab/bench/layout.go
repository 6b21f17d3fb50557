package bench

import (
	"fmt"
	"iter"
	"math/rand/v2"

	"kvferry/transport/rdma"
)

// Rows is the arrangement of rows in the two pools.
type Rows string

const (
	// Scattered rows are in random order on both sides.
	Scattered Rows = "scattered"
	// Strided rows imitate a transfer between instances with different tensor parallel (TP) sizes. The
	// rows are adjacent in the sender's page, and fill every second row of the receiver's page. The
	// pages are in random order.
	Strided Rows = "strided"
	// Contiguous rows are consecutive on both sides. Gathered rows are consecutive only at the
	// receiver, and Spread rows only at the sender.
	Contiguous Rows = "contiguous"
	Gathered   Rows = "gathered"
	Spread     Rows = "spread"
)

// Spec describes the rows to write. Both processes derive the same layout from it.
type Spec struct {
	Rows  Rows
	Block uint64 // bytes per row
	Batch int    // rows per write
	Pool  uint64 // bytes per pool
}

// batchOf returns the rows per write. If asked is 0, it returns as many as fit into BatchBytes, and at
// least one.
func batchOf(block uint64, asked int) int {
	if asked > 0 {
		return asked
	}
	return int(max(1, BatchBytes/max(1, block))) // Spec.check rejects a block of 0
}

// layout lists the units of a Spec in write order. A unit is a page for strided rows, and a single row
// otherwise.
type layout struct {
	Spec
	perUnit          int // rows per unit
	source, target   side
	units            int // units per write
	writes           int // whole writes that fit into the pools
	sources, targets []uint32
}

// side holds one pool's strides in bytes: between units, and between the rows of a unit.
type side struct{ unit, row uint64 }

// geometry returns a layout with its strides set, but without the list of units.
func (s *Spec) geometry() *layout {
	if s.Rows != Strided {
		return &layout{Spec: *s, perUnit: 1, source: side{unit: s.Block}, target: side{unit: s.Block}}
	}
	return &layout{
		Spec: *s, perUnit: int(pageBytes / (2 * s.Block)),
		source: side{pageBytes / 2, s.Block}, target: side{pageBytes, 2 * s.Block},
	}
}

// FieldError reports an invalid field of a Spec.
type FieldError struct {
	Field string // block, batch or pool
	Got   uint64
	Want  string
}

func (e *FieldError) Error() string { return fmt.Sprintf("%s is %d, want %s", e.Field, e.Got, e.Want) }

// check returns a *FieldError if the Spec is invalid.
func (s *Spec) check() error {
	if s.Block < BlockMin || s.Block > BlockMax || s.Block%8 != 0 {
		return &FieldError{"block", s.Block, fmt.Sprintf("a multiple of 8 bytes from %d to %d", BlockMin, BlockMax)}
	}
	if s.Rows == Strided && pageBytes%(2*s.Block) != 0 {
		return &FieldError{"block", s.Block, fmt.Sprintf("a divisor of %d for strided rows", pageBytes/2)}
	}
	l := s.geometry()
	if most := s.Pool / s.Block; s.Batch < 1 || uint64(s.Batch) > most {
		return &FieldError{"batch", uint64(s.Batch), fmt.Sprintf("1 to %d, the number of blocks in the pool", most)}
	}
	if s.Batch%l.perUnit != 0 {
		return &FieldError{"batch", uint64(s.Batch), fmt.Sprintf("a multiple of the %d blocks of a page", l.perUnit)}
	}
	least := writesMin * uint64(s.Batch/l.perUnit) * l.target.unit
	most := min(PoolMax, unitsMax*l.source.unit)
	if s.Pool < least || s.Pool > most {
		return &FieldError{"pool", s.Pool, fmt.Sprintf("at least the %d bytes of %d batches, and at most %d", least, writesMin, most)}
	}
	return nil
}

func newLayout(s Spec) (*layout, error) {
	if err := s.check(); err != nil {
		return nil, err
	}
	l := s.geometry()
	l.units = s.Batch / l.perUnit
	l.writes = int(s.Pool / l.target.unit / uint64(l.units))
	n := l.writes * l.units
	l.sources = numbers(n, s.Pool/l.source.unit, s.Rows != Contiguous && s.Rows != Spread, 1)
	l.targets = numbers(n, s.Pool/l.target.unit, s.Rows != Contiguous && s.Rows != Gathered, 2)
	return l, nil
}

// numbers returns n distinct numbers below limit.
func numbers(n int, limit uint64, shuffled bool, seed uint64) []uint32 {
	all := make([]uint32, limit)
	for i := range all {
		all[i] = uint32(i)
	}
	if shuffled {
		rand.New(rand.NewPCG(seed, 0)).Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	}
	return all[:n]
}

// writeBytes returns the payload size of one write.
func (l *layout) writeBytes() uint64 { return uint64(l.Batch) * l.Block }

// rows yields the source and target offsets of each row of a write.
func (l *layout) rows(write int) iter.Seq2[uint64, uint64] {
	return func(yield func(source, target uint64) bool) {
		for u := write * l.units; u < (write+1)*l.units; u++ {
			source, target := uint64(l.sources[u])*l.source.unit, uint64(l.targets[u])*l.target.unit
			for range l.perUnit {
				if !yield(source, target) {
					return
				}
				source += l.source.row
				target += l.target.row
			}
		}
	}
}

// row returns the offsets of row i, counted across all writes.
func (l *layout) row(i int) (source, target uint64) {
	u, k := i/l.perUnit, uint64(i%l.perUnit)
	return uint64(l.sources[u])*l.source.unit + k*l.source.row, uint64(l.targets[u])*l.target.unit + k*l.target.row
}

// copyOf converts a write to the form that providers accept.
func (l *layout) copyOf(write int, source, target rdma.RegionID) rdma.Copy {
	c := rdma.Copy{
		Source: rdma.Place{Region: source, UnitStride: l.source.unit, Stride: [2]uint64{l.source.row}},
		Target: rdma.Place{Region: target, UnitStride: l.target.unit, Stride: [2]uint64{l.target.row}},
		Bytes:  l.Block, Count: [2]uint32{uint32(l.perUnit), 1}, Runs: make([]rdma.PairRun, l.units),
	}
	for i := range c.Runs {
		u := write*l.units + i
		c.Runs[i] = rdma.PairRun{Source: l.sources[u], Target: l.targets[u], Count: 1}
	}
	return c
}
