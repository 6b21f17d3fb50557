package rdma

import (
	"errors"
	"math"
	"testing"
)

// With a stride of 0, any count stays inside the region. Copies and ranges whose size overflows
// are rejected.
func TestPatternsWhoseSizeOverflowsAreRefused(t *testing.T) {
	for name, p := range map[string]struct {
		bytes uint64
		count [2]uint32
		units uint32
	}{
		"rows wrap to 0":          {4, [2]uint32{1 << 31, 1 << 31}, 4},
		"bytes wrap":              {1 << 10, [2]uint32{1 << 30, 1 << 30}, 1},
		"bytes need the 64th bit": {1 << 3, [2]uint32{1 << 30, 1 << 30}, 1},
		"rows wrap past 0":        {1, [2]uint32{math.MaxUint32, math.MaxUint32}, 1 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			var outside *RangeError
			c := Copy{Bytes: p.bytes, Count: p.count, Runs: []PairRun{{Count: p.units}}}
			if err := c.Check("copy", 4096, Unbounded); !errors.As(err, &outside) {
				t.Errorf("copy: got %v, want a RangeError", err)
			}
			w := Write{Copies: []Copy{c}}
			if err := w.Check(func(RegionID) (uint64, bool) { return 4096, true }); !errors.As(err, &outside) {
				t.Errorf("write: got %v, want a RangeError", err)
			}
			r := Range{Bytes: p.bytes, Count: p.count, Runs: []Run{{Count: p.units}}}
			if err := r.CheckRows("rows", 4096); !errors.As(err, &outside) {
				t.Errorf("rows: got %v, want a RangeError", err)
			}
		})
	}
}

// Shared runs are checked once, so the time to check a peer's grant does not grow with the
// number of ranges multiplied by the number of runs.
func TestRunsThatAreSharedAreCheckedOnce(t *testing.T) {
	g, lists := &Grant{}, [][]Run{{{First: 0, Count: 1}, {First: 2, Count: 1}}, {{First: 1, Count: 1}, {First: 5, Count: 1}}}
	for i := range 100 {
		g.Ranges = append(g.Ranges, Range{Region: 1, Offset: uint64(i), UnitStride: 1 << 20, Bytes: 1, Count: [2]uint32{1, 1}, Runs: lists[i%2]})
	}
	p, err := Compile(g, func(RegionID) (uint64, bool) { return 1 << 40, true })
	if err != nil {
		t.Fatal(err)
	}
	checks := map[*unitSet]bool{} // each check of a list makes one set
	for _, f := range p.families() {
		for _, part := range f.parts {
			checks[part.units] = true
		}
	}
	if len(checks) != len(lists) {
		t.Errorf("%d checks for %d ranges with %d lists of runs, want one for each list", len(checks), len(g.Ranges), len(lists))
	}
}
