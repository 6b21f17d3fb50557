package rdma

import (
	"fmt"
	"math"
	"math/bits"
)

// Unbounded stands in for the length of a remote region. A check against it still detects
// overflow.
const Unbounded = math.MaxInt64

// These limits keep every sum of counts within 64 bits, even for untrusted input.
const (
	runsMax   = 1 << 26 // 64 Mi: one run for each page of a pool
	copiesMax = 1 << 20 // per write

	// unitMax excludes the largest uint32, so that the number of units fits in 32 bits too.
	unitMax = math.MaxUint32 - 1
)

// end returns the offset just past a strided pattern, or false if that overflows 64 bits.
func end(offset, unitStride, lastUnit uint64, count [2]uint32, stride [2]uint64, bytes uint64) (uint64, bool) {
	sum, ok := offset, true
	add := func(x uint64) {
		s, carry := bits.Add64(sum, x, 0)
		ok = ok && carry == 0
		sum = s
	}
	mul := func(a, b uint64) uint64 {
		hi, lo := bits.Mul64(a, b)
		ok = ok && hi == 0
		return lo
	}
	add(mul(lastUnit, unitStride))
	add(mul(uint64(count[0]-1), stride[0]))
	add(mul(uint64(count[1]-1), stride[1]))
	add(bytes)
	return sum, ok
}

type checker struct {
	field  string
	region RegionID
}

func (c *checker) fail(part, text string, got, want uint64) error {
	return &RangeError{Field: c.field + part, Region: c.region, Got: got, Want: want, Text: text}
}

// pattern checks the fields that ranges and copies have in common.
func (c *checker) pattern(bytes uint64, count [2]uint32, runs int) error {
	switch {
	case bytes == 0 || bytes > math.MaxInt64:
		return c.fail(".bytes", "the length of a row is 0 or too large", bytes, math.MaxInt64)
	case count[0] == 0 || count[1] == 0:
		return c.fail(".count", "counts must be at least 1", 0, math.MaxUint32)
	case runs == 0 || runs > runsMax:
		return c.fail(".runs", "there are no runs or too many", uint64(runs), runsMax)
	}
	return nil
}

// lastOf returns the last unit of run i.
func (c *checker) lastOf(i int, first, count, step uint32) (uint64, error) {
	if count == 0 {
		return 0, c.fail(fmt.Sprintf(".runs[%d].count", i), "a run must have at least 1 unit", 0, math.MaxUint32)
	}
	last := uint64(first) + uint64(count-1)*uint64(step)
	if last > unitMax {
		return 0, c.fail(fmt.Sprintf(".runs[%d]", i), "the last unit is too large", last, unitMax)
	}
	return last, nil
}

// volume checks that the total size of a pattern fits in 63 bits. The region's length does not
// bound that size, because a stride may be 0.
func (c *checker) volume(units uint64, count [2]uint32, bytes uint64) error {
	total := units // below 2^58: runsMax runs of 2^32 units
	for _, n := range [...]uint64{uint64(count[0]), uint64(count[1]), bytes} {
		hi, lo := bits.Mul64(total, n)
		if total = lo; hi != 0 || lo > math.MaxInt64 {
			return c.fail("", "it expands to too many bytes", math.MaxUint64, math.MaxInt64)
		}
	}
	return nil
}

func (c *checker) within(offset, unitStride, lastUnit uint64, count [2]uint32, stride [2]uint64, bytes, length uint64) error {
	e, ok := end(offset, unitStride, lastUnit, count, stride, bytes)
	if !ok {
		return c.fail("", "it ends beyond 64 bits", math.MaxUint64, length)
	}
	if e > length {
		return c.fail("", "it exceeds the region", e, length)
	}
	return nil
}

// Check returns a *RangeError if the range is malformed, its rows do not nest, or it exceeds a
// region of length bytes. The error's Field starts with field.
func (r *Range) Check(field string, length uint64) error {
	c := checker{field, r.Region}
	if err := c.pattern(r.Bytes, r.Count, len(r.Runs)); err != nil {
		return err
	}
	s, err := c.sum(r.Runs, true)
	if err != nil {
		return err
	}
	return c.fits(r, s, length)
}

// Check returns the error that Compile would, and builds no Permit.
func (g *Grant) Check(length func(RegionID) (uint64, bool)) (err error) {
	sums := map[runsID]runsSum{} // ranges of one grant share their runs, which are checked once
	var sum runsSum
	for i := range g.Ranges {
		r := &g.Ranges[i]
		n, ok := length(r.Region)
		if !ok {
			return at("ranges", i, &RangeError{Region: r.Region, Text: "the region is not registered"})
		}
		c := checker{"", r.Region}
		if err := c.pattern(r.Bytes, r.Count, len(r.Runs)); err != nil {
			return at("ranges", i, err)
		}
		if i == 0 || r.runsID() != g.Ranges[i-1].runsID() {
			sum = sums[r.runsID()]
		}
		if sum.units == 0 { // the list is new
			if sum, err = c.sum(r.Runs, true); err != nil {
				return at("ranges", i, err)
			}
			sums[r.runsID()] = sum
		}
		if err := c.fits(r, sum, n); err != nil {
			return at("ranges", i, err)
		}
	}
	return nil
}

// fits checks the bounds and the nesting of a range whose pattern and runs are valid.
func (c *checker) fits(r *Range, s runsSum, length uint64) error {
	if err := c.rows(r, s, length); err != nil {
		return err
	}
	return c.nests(r, s.units)
}

// runsSum summarizes a list of runs.
type runsSum struct {
	top   uint64 // the largest unit
	units uint64 // the number of units
}

// sum checks and summarizes runs. If steps is true, it rejects a run that has several units and
// a step of 0.
func (c *checker) sum(runs []Run, steps bool) (s runsSum, err error) {
	for i, run := range runs {
		last, err := c.lastOf(i, run.First, run.Count, run.Step)
		if err != nil {
			return s, err
		}
		if steps && run.Count > 1 && run.Step == 0 {
			return s, c.fail(fmt.Sprintf(".runs[%d].step", i), "a step must be at least 1", 0, math.MaxUint32)
		}
		s.top, s.units = max(s.top, last), s.units+uint64(run.Count)
	}
	return s, nil
}

// CheckRows is like Check, but the rows need not nest. It suits a range that describes a copy's
// target.
func (r *Range) CheckRows(field string, length uint64) error {
	c := checker{field, r.Region}
	if err := c.pattern(r.Bytes, r.Count, len(r.Runs)); err != nil {
		return err
	}
	s, err := c.sum(r.Runs, false)
	if err != nil {
		return err
	}
	return c.rows(r, s, length)
}

func (c *checker) rows(r *Range, s runsSum, length uint64) error {
	if err := c.volume(s.units, r.Count, r.Bytes); err != nil {
		return err
	}
	return c.within(r.Offset, r.UnitStride, s.top, r.Count, r.Stride, r.Bytes, length)
}

// nests checks the strides from the innermost outwards. The bounds check has ruled out
// overflow.
func (c *checker) nests(r *Range, units uint64) error {
	extent := r.Bytes
	if r.Count[1] > 1 && extent > r.Stride[1] {
		return c.fail(".stride[1]", "rows overlap: the stride is smaller than the row", extent, r.Stride[1])
	}
	extent += uint64(r.Count[1]-1) * r.Stride[1]
	if r.Count[0] > 1 && extent > r.Stride[0] {
		return c.fail(".stride[0]", "rows do not nest: the stride is smaller than the inner rows", extent, r.Stride[0])
	}
	extent += uint64(r.Count[0]-1) * r.Stride[0]
	if units > 1 && extent > r.UnitStride {
		return c.fail(".unit_stride", "units do not nest: the stride is smaller than a unit", extent, r.UnitStride)
	}
	return nil
}

// Check returns a *RangeError if the copy is malformed or exceeds its regions, whose lengths
// are source and target. The error's Field starts with field.
func (c *Copy) Check(field string, source, target uint64) error {
	return c.check(field, source, target, &pairsSum{})
}

// pairsSum summarizes a list of pairs.
type pairsSum struct {
	list                 listID
	sourceTop, targetTop uint64 // the largest units
	units                uint64
}

// sumPairs summarizes runs, and reports whether lastOf accepts both sides of each.
func sumPairs(runs []PairRun) (_ pairsSum, valid bool) {
	var source, target, units uint64
	for i := range runs {
		r := &runs[i]
		if r.Count == 0 {
			return pairsSum{}, false
		}
		steps := uint64(r.Count - 1)
		source = max(source, uint64(r.Source)+steps*uint64(r.SourceStep))
		target = max(target, uint64(r.Target)+steps*uint64(r.TargetStep))
		units += steps + 1
	}
	return pairsSum{idOf(runs), source, target, units}, max(source, target) <= unitMax
}

// check leaves the summary of the copy's runs in sum. It reads them only if sum describes another list.
func (c *Copy) check(field string, source, target uint64, sum *pairsSum) error {
	s, t := checker{".source", c.Source.Region}, checker{".target", c.Target.Region}
	if field != "" {
		s.field, t.field = field+s.field, field+t.field
	}
	if err := s.pattern(c.Bytes, c.Count, len(c.Runs)); err != nil {
		return err
	}
	if idOf(c.Runs) != sum.list {
		fresh, valid := sumPairs(c.Runs)
		for i := 0; !valid; i++ { // find the run to blame
			run := c.Runs[i]
			if _, err := s.lastOf(i, run.Source, run.Count, run.SourceStep); err != nil {
				return err
			}
			if _, err := t.lastOf(i, run.Target, run.Count, run.TargetStep); err != nil {
				return err
			}
		}
		*sum = fresh
	}
	if err := s.volume(sum.units, c.Count, c.Bytes); err != nil {
		return err
	}
	if err := s.within(c.Source.Offset, c.Source.UnitStride, sum.sourceTop, c.Count, c.Source.Stride, c.Bytes, source); err != nil {
		return err
	}
	return t.within(c.Target.Offset, c.Target.UnitStride, sum.targetTop, c.Count, c.Target.Stride, c.Bytes, target)
}

// at prefixes the field of a *RangeError with list[i]. Adding the prefix afterwards avoids
// formatting it for valid input.
func at(list string, i int, err error) error {
	if e, ok := err.(*RangeError); ok {
		e.Field = fmt.Sprintf("%s[%d]%s", list, i, e.Field)
	}
	return err
}

// CheckWrites calls Check for each write and returns the first error.
func CheckWrites(ws []*Write, length func(RegionID) (uint64, bool)) error {
	for i, w := range ws {
		if err := w.Check(length); err != nil {
			return at("writes", i, err)
		}
	}
	return nil
}

// Check returns a *RangeError if the write is empty, a copy is malformed, or a source exceeds
// its region. length returns the length of a local region, or false if it is unknown. Targets
// are checked later, against the receiver's grant.
func (w *Write) Check(length func(RegionID) (uint64, bool)) error {
	if len(w.Copies) == 0 || len(w.Copies) > copiesMax {
		return &RangeError{Field: ".copies", Got: uint64(len(w.Copies)), Want: copiesMax, Text: "a write has no copies or too many"}
	}
	var total uint64
	var runs pairsSum // neighbouring copies share their runs
	for i := range w.Copies {
		c := &w.Copies[i]
		n, ok := length(c.Source.Region)
		if !ok {
			return &RangeError{Field: fmt.Sprintf(".copies[%d].source", i), Region: c.Source.Region, Text: "the region is not registered"}
		}
		if err := c.check("", n, Unbounded, &runs); err != nil {
			return at(".copies", i, err)
		}
		hi, bytes := bits.Mul64(c.rowsIn(runs.units), c.Bytes)
		sum, carry := bits.Add64(total, bytes, 0)
		if total = sum; hi != 0 || carry != 0 || total > math.MaxInt64 {
			return &RangeError{Field: ".copies", Got: math.MaxUint64, Want: math.MaxInt64, Text: "the write has too many bytes"}
		}
	}
	return nil
}
