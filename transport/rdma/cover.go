package rdma

import (
	"fmt"
	"sort"
)

// box is the bounding box of the rows that are being checked. It lies in one unit of a part (a
// granted range). The field at holds the largest row index in each dimension. The field end holds
// the largest end offset within a row.
type box struct {
	unit uint64
	at   [2]uint64
	end  uint64
}

// locate finds the row of the part that holds b bytes at address a.
func (p *part) locate(a, b uint64) (box, bool) {
	if a < p.offset {
		return box{}, false
	}
	var x box
	rel := a - p.offset
	if p.units != nil {
		x.unit = rel / p.unit
		rel -= x.unit * p.unit
		if p.units.follow(x.unit, 1, 0) == 0 {
			return box{}, false
		}
	}
	if rel >= p.extent {
		return box{}, false
	}
	for d := range 2 {
		if p.count[d] > 1 {
			x.at[d] = min(rel/p.stride[d], p.count[d]-1)
			rel -= x.at[d] * p.stride[d]
		}
	}
	if b > p.bytes || rel > p.bytes-b {
		return box{}, false
	}
	x.end = rel + b
	return x, true
}

// reach returns how many of n repetitions of x, stride bytes apart, stay inside the part's
// rows. That is at least 1. If all n do, it grows x to include them.
func (p *part) reach(x *box, n, stride uint64) uint64 {
	if n == 1 || stride == 0 {
		return n
	}
	if m := (p.bytes-x.end)/stride + 1; m >= n {
		x.end += (n - 1) * stride
		return n
	}
	best := uint64(1)
	for d := range 2 {
		if p.count[d] == 1 || stride%p.stride[d] != 0 {
			continue
		}
		k := stride / p.stride[d]
		m := (p.count[d]-1-x.at[d])/k + 1
		if m >= n {
			x.at[d] += (n - 1) * k
			return n
		}
		best = max(best, m)
	}
	return max(best, (p.bytes-x.end)/stride+1)
}

// rows is the pattern of one unit of a copy or range.
type rows struct {
	bytes  uint64
	count  [2]uint64
	stride [2]uint64
}

// blocks returns how many leading units, out of n, lie in the part. The units start at address a
// and are step bytes apart. A result of 0 is inconclusive: the caller must then check each row.
func (p *part) blocks(a uint64, r *rows, n, step uint64) uint64 {
	x, ok := p.locate(a, r.bytes)
	if !ok || p.reach(&x, r.count[1], r.stride[1]) < r.count[1] || p.reach(&x, r.count[0], r.stride[0]) < r.count[0] {
		return 0
	}
	within := p.reach(&x, n, step)
	if p.units != nil && within < n && step%p.unit == 0 {
		return max(within, p.units.follow(x.unit, n, step/p.unit))
	}
	return within
}

// blocks tries each part that may hold address a, starting with hint. It returns the number of
// units covered and the part that covers them.
func (p *Permit) blocks(region RegionID, a uint64, r *rows, n, step uint64, hint *part) (uint64, *part) {
	if hint != nil {
		if m := hint.blocks(a, r, n, step); m > 0 {
			return m, hint
		}
	}
	families := p.families()
	first := sort.Search(len(families), func(i int) bool { return families[i].region >= region })
	for i := first; i < len(families) && families[i].region == region; i++ {
		f := &families[i]
		if !f.residue {
			if m, at := f.blocks(a, a, r, n, step); m > 0 {
				return m, at
			}
			continue
		}
		at := a % f.unit
		if m, part := f.blocks(at, a, r, n, step); m > 0 {
			return m, part
		}
		// A unit may begin near the end of one stride and end in the next.
		if m, part := f.blocks(at+f.unit, a, r, n, step); m > 0 {
			return m, part
		}
	}
	return 0, nil
}

func (f *family) blocks(key, a uint64, r *rows, n, step uint64) (uint64, *part) {
	i := sort.Search(len(f.starts), func(i int) bool { return f.starts[i] > key }) - 1
	for ; i >= 0 && f.ends[i] > key; i-- {
		if m := f.parts[i].blocks(a, r, n, step); m > 0 {
			return m, &f.parts[i]
		}
	}
	return 0, nil
}

// Covers checks that each target row of c lies inside one row of one range. If a dimension of a
// range has no gaps, its rows count as one row. Rows of different units stay separate, even if
// they are adjacent. If a row lies outside, Covers returns a *RangeError with field and that
// row's address. The copy must have passed Check.
func (p *Permit) Covers(field string, c *Copy) error {
	r := rows{c.Bytes, [2]uint64{uint64(c.Count[0]), uint64(c.Count[1])}, c.Target.Stride}
	var hint *part
	for _, run := range c.Runs {
		first := c.Target.Offset + uint64(run.Target)*c.Target.UnitStride
		bad, ok := p.covers(c.Target.Region, first, &r, uint64(run.Count), uint64(run.TargetStep)*c.Target.UnitStride, &hint)
		if !ok {
			return outside(field, c.Target.Region, bad, c.Bytes)
		}
	}
	return nil
}

// CoversAll is like Covers for each copy, and returns the first error. The layers of a cache share
// their pages, so it looks up each list of runs once, and then only one unit of each copy.
func (p *Permit) CoversAll(field string, copies []Copy) error {
	type question struct {
		list listID
		set  *unitSet
	}
	answers := map[question]bool{}
	for i := range copies {
		c := &copies[i]
		if set := p.unitsFor(c); set != nil {
			q := question{idOf(c.Runs), set}
			has, known := answers[q]
			if !known {
				has = set.hasTargets(c.Runs)
				answers[q] = has
			}
			if has {
				continue
			}
		}
		if err := p.Covers(field, c); err != nil {
			return err
		}
	}
	return nil
}

// unitsFor returns a set of units in each of which the target rows of c are granted, or nil. It
// finds the part that holds the copy's first unit. If the part numbers its units as the copy does,
// the rows have the same place in all of them.
func (p *Permit) unitsFor(c *Copy) *unitSet {
	r := rows{c.Bytes, [2]uint64{uint64(c.Count[0]), uint64(c.Count[1])}, c.Target.Stride}
	unit := uint64(c.Runs[0].Target)
	a := c.Target.Offset + unit*c.Target.UnitStride
	_, part := p.blocks(c.Target.Region, a, &r, 1, 0, nil)
	if part == nil || part.units == nil || part.unit != c.Target.UnitStride || (a-part.offset)/part.unit != unit {
		return nil
	}
	return part.units
}

// CoversRange is like Covers, for a range that has passed CheckRows.
func (p *Permit) CoversRange(field string, t *Range) error {
	r := rows{t.Bytes, [2]uint64{uint64(t.Count[0]), uint64(t.Count[1])}, t.Stride}
	var hint *part
	for _, run := range t.Runs {
		first := t.Offset + uint64(run.First)*t.UnitStride
		bad, ok := p.covers(t.Region, first, &r, uint64(run.Count), uint64(run.Step)*t.UnitStride, &hint)
		if !ok {
			return outside(field, t.Region, bad, t.Bytes)
		}
	}
	return nil
}

// outsideGrant is the suffix of RangeError.Text for a row outside the grant. In such an error, Got
// is the row's address and Want is the row's length.
const outsideGrant = "is outside of the grant"

func outside(field string, region RegionID, address, bytes uint64) error {
	return &RangeError{Field: field, Region: region, Got: address, Want: bytes, Text: fmt.Sprintf("a row of %d bytes at address %d %s", bytes, address, outsideGrant)}
}

// covers checks n units. It checks consecutive units together if they lie in the same part.
func (p *Permit) covers(region RegionID, a uint64, r *rows, n, step uint64, hint **part) (bad uint64, ok bool) {
	for n > 0 {
		m, part := p.blocks(region, a, r, n, step, *hint)
		if m == 0 {
			if bad, ok := p.eachRow(region, a, r); !ok {
				return bad, false
			}
			m = 1
		} else {
			*hint = part
		}
		n -= m
		a += m * step
	}
	return 0, true
}

// eachRow is the slow path for a unit whose pattern matches no range. It checks the unit's
// rows. It checks evenly spaced rows together if they lie in the same part.
func (p *Permit) eachRow(region RegionID, a uint64, r *rows) (bad uint64, ok bool) {
	one := rows{r.bytes, [2]uint64{1, 1}, [2]uint64{}}
	var hint *part
	for i := range r.count[0] {
		for j := uint64(0); j < r.count[1]; {
			at := a + i*r.stride[0] + j*r.stride[1]
			m, part := p.blocks(region, at, &one, r.count[1]-j, r.stride[1], hint)
			if m == 0 {
				return at, false
			}
			hint = part
			j += m
		}
	}
	return 0, true
}
