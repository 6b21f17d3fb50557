package kv

import (
	"fmt"
	"math/bits"
	"strconv"
	"unicode"
)

// Limits on the description of an instance. The limits are far above what any engine needs, and low
// enough that unchecked products of two values fit in 64 bits.
const (
	maxEngines    = 1 << 14
	maxTensors    = 1 << 20 // total over all engines; a tensor is one layer of one component on one rank
	maxComponents = 1 << 8
	maxFacts      = 1 << 6
	maxLayers     = 1 << 14 // exclusive upper bound on layer numbers
	maxHeads      = 1 << 14
	maxHeadBytes  = 1 << 32
	maxPageTokens = 1 << 16
	maxSlotRows   = 1 << 16
	maxRegion     = 1 << 56 // bytes

	// maxName limits the characters in a name, because names appear in user-facing messages.
	maxName = 256

	// maxReasons limits the number of reasons reported for a malformed instance. Further reasons
	// would only be repetitions.
	maxReasons = 64
)

// printable reports whether a name has at most maxName characters, all printable. Such a name
// fits in a line of text and cannot use control characters to imitate another name.
func printable(name string) bool {
	n := 0
	for _, r := range name {
		n++
		if n > maxName || r == unicode.ReplacementChar || !unicode.IsPrint(r) {
			return false
		}
	}
	return true
}

// validator collects the faults of one instance.
type validator struct {
	i       *Instance
	reasons []Reason
	faults  int               // number of faults, including the faults beyond maxReasons
	sound   bool              // the model has no faults
	size    map[PoolID]uint32 // page size of the instance, by pool
	sizeOf  map[PoolID]Rank
	meta    uint64 // metadata row size in bytes; 0 until the first engine with metadata rows is seen
	metaOf  Rank
}

// Validate checks the instance in isolation and returns up to 64 faults: invalid sizes, missing or
// duplicate ranks or layers, and memory that exceeds its region or is shared by two tensors. A valid
// instance is safe to use for planning: none of the instance's numbers overflows, and every row lies
// inside its region.
func (i *Instance) Validate() []Reason {
	v := &validator{i: i, size: map[PoolID]uint32{}, sizeOf: map[PoolID]Rank{}}
	v.model()
	v.sound = v.faults == 0
	if len(i.Model.Components) <= maxComponents && v.sizes() {
		for n := range i.Engines {
			v.engine(&i.Engines[n])
		}
		v.metaRows()
	}
	return sortReasons(v.reasons)
}

// ValidateRank applies the checks of Validate to one rank of an instance that may lack the other
// ranks. An engine can thus detect its errors before pairing.
func (i *Instance) ValidateRank(r Rank) []Reason {
	v := &validator{i: i, size: map[PoolID]uint32{}, sizeOf: map[PoolID]Rank{}}
	v.model()
	v.sound = v.faults == 0
	if len(i.Model.Components) > maxComponents || !v.directions() {
		return sortReasons(v.reasons)
	}
	e := i.engine(r)
	if _, ok := i.index(r); !ok || e == nil {
		v.refuse("rank", "", r.String(), "rank %v is missing, or outside dp %d pp %d cp %d tp %d", r, i.DP, i.PP, i.CP, i.TP)
		return v.reasons
	}
	v.engine(e)
	v.metaRow(e)
	return sortReasons(v.reasons)
}

// refuse records a reason. The argument `got` is the offending value.
func (v *validator) refuse(field, component, got, format string, a ...any) {
	v.faults++
	if len(v.reasons) < maxReasons {
		v.reasons = append(v.reasons, Reason{Field: field, Component: component, value: got, Text: fmt.Sprintf(format, a...)})
	}
}

// spot is the location of a fault. A spot is formatted only when a fault is reported.
type spot struct {
	part      string // empty if the fault is in a component
	rank      *Rank  // rank that holds the shard; nil for the model's declaration of the component
	component string
}

func (s spot) String() string {
	switch {
	case s.part != "":
		return s.part
	case s.rank != nil:
		return fmt.Sprintf("rank %v: component %q", *s.rank, s.component)
	}
	return fmt.Sprintf("component %q", s.component)
}

// within reports whether the value `got` is in [lo, hi], and records a reason otherwise.
func (v *validator) within(field, component string, where spot, got, lo, hi int) bool {
	if lo <= got && got <= hi {
		return true
	}
	v.refuse(field, component, strconv.Itoa(got), "%s: %s is %d, want %d to %d", where, field, got, lo, hi)
	return false
}

// ascending rejects layers that are out of range, out of order or duplicated. It reports only the
// first fault.
func (v *validator) ascending(component string, where spot, n int, layer func(int) int) bool {
	for k := range n {
		l := layer(k)
		if l < 0 || l >= maxLayers {
			v.refuse("layers", component, strconv.Itoa(l), "%s: a layer is %d, want 0 to %d", where, l, maxLayers-1)
			return false
		}
		if k > 0 && layer(k-1) == l {
			v.refuse("layers", component, strconv.Itoa(l), "%s: layer %d is listed twice", where, l)
			return false
		}
		if k > 0 && layer(k-1) > l {
			v.refuse("layers", component, strconv.Itoa(l), "%s: layer %d is listed after layer %d, want them ascending", where, l, layer(k-1))
			return false
		}
	}
	return true
}

// directions checks the instance's parallelism sizes and how tokens are split.
func (v *validator) directions() bool {
	i := v.i
	ok := true
	for _, s := range []struct {
		name string
		size int
	}{{"dp", i.DP}, {"pp", i.PP}, {"cp", i.CP}, {"tp", i.TP}} {
		ok = v.within(s.name, "", spot{part: "parallel"}, s.size, 1, maxEngines) && ok
	}
	if !i.Split.Known() {
		v.refuse("cp_split", "", i.Split.String(), "parallel: cp_split is %v, want %s", i.Split, splitNames)
		return false
	}
	return ok
}

// sizes checks that there is exactly one engine for each rank, in roster order.
func (v *validator) sizes() bool {
	if !v.directions() {
		return false
	}
	i := v.i
	want := uint64(i.DP) * uint64(i.PP) * uint64(i.CP) * uint64(i.TP) // each factor is below 2^15
	if want > maxEngines || uint64(len(i.Engines)) != want {
		v.refuse("engines", "", strconv.Itoa(len(i.Engines)), "%d engines, want dp %d x pp %d x cp %d x tp %d = %d, at most %d",
			len(i.Engines), i.DP, i.PP, i.CP, i.TP, want, maxEngines)
		return false
	}
	tensors := 0
	for n := range i.Engines {
		for k := range i.Engines[n].Shards {
			tensors += len(i.Engines[n].Shards[k].Layers)
		}
	}
	if tensors > maxTensors {
		v.refuse("engines", "", strconv.Itoa(tensors), "the engines hold %d tensors (layers of a component) together, want at most %d", tensors, maxTensors)
		return false
	}
	for n := range i.Engines {
		got := i.Engines[n].Rank
		at := Rank{DP: n / (i.PP * i.CP * i.TP), PP: n / (i.CP * i.TP) % i.PP, CP: n / i.TP % i.CP, TP: n % i.TP}
		if got == at {
			continue
		}
		if n > 0 && got == i.Engines[n-1].Rank {
			v.refuse("rank", "", got.String(), "rank %v is listed twice", got)
		} else if got.Compare(at) > 0 {
			v.refuse("rank", "", got.String(), "rank %v is missing, or out of roster order: %v stands in its place", at, got)
		} else {
			v.refuse("rank", "", got.String(), "rank %v stands where %v belongs: it is listed twice or out of roster order", got, at)
		}
		return false
	}
	return true
}

// engine checks the regions and shards of one rank.
func (v *validator) engine(e *Engine) {
	before := v.faults
	seen := make(map[string]bool, len(e.Shards))
	for n, bytes := range e.RegionBytes {
		if bytes > maxRegion {
			v.refuse("region_bytes", "", strconv.FormatUint(bytes, 10), "rank %v: region %d has %d bytes, want at most %d", e.Rank, n, bytes, uint64(maxRegion))
		}
	}
	for n := range e.Shards {
		s := &e.Shards[n]
		c := v.i.Model.component(s.Component)
		if c == nil {
			v.refuse("components", s.Component, "not declared", "rank %v holds %q, which the model does not declare", e.Rank, s.Component)
			continue
		}
		if seen[s.Component] {
			v.refuse("components", s.Component, "twice", "rank %v has component %q twice, want one shard", e.Rank, s.Component)
		}
		seen[s.Component] = true
		v.shard(e, s, c)
	}
	// Check for overlaps only if the model and each tensor are valid.
	if v.sound && v.faults == before {
		v.overlaps(e)
	}
}

// metaRows checks the metadata rows of all engines against one another.
func (v *validator) metaRows() {
	for n := range v.i.Engines {
		v.metaRow(&v.i.Engines[n])
	}
	// If only some ranks of the last stage had metadata rows, some receivers would have no writer
	// for their metadata row.
	for dp := range v.i.DP {
		hi := (dp + 1) * v.i.perDP()
		last := v.i.Engines[hi-v.i.CP*v.i.TP : hi]
		for n := range last {
			if (last[n].Meta.Rows > 0) != (v.i.Engines[len(v.i.Engines)-1].Meta.Rows > 0) {
				v.refuse("meta_rows", "", strconv.FormatUint(uint64(last[n].Meta.Rows), 10),
					"rank %v has %d metadata rows, rank %v has %d: want rows on all ranks of the last stage or on none",
					last[n].Rank, last[n].Meta.Rows, v.i.Engines[len(v.i.Engines)-1].Rank, v.i.Engines[len(v.i.Engines)-1].Meta.Rows)
			}
		}
	}
}

// metaRow checks the metadata rows of an engine.
func (v *validator) metaRow(e *Engine) {
	m := &e.Meta
	if m.Rows == 0 {
		return
	}
	if m.RowBytes == 0 {
		v.refuse("meta_row_bytes", "", "0", "rank %v: metadata rows have 0 bytes, want at least 1", e.Rank)
		return
	}
	end, ok := extent(m.Offset, m.Rows, m.RowBytes, m.RowBytes)
	v.inside(e, "", func() string { return "metadata rows" }, m.Region, m.Offset, end, ok)
	if v.meta == 0 {
		v.meta, v.metaOf = m.RowBytes, e.Rank
	}
	if v.meta != m.RowBytes {
		v.refuse("meta_row_bytes", "", strconv.FormatUint(m.RowBytes, 10),
			"rank %v has metadata rows of %d bytes, rank %v of %d: want one size in an instance", e.Rank, m.RowBytes, v.metaOf, v.meta)
	}
}

// extent returns the end of `count` rows that start at `offset`. The rows are `width` bytes long and
// lie `stride` bytes apart. The second result is false if the end overflows 64 bits.
func extent(offset uint64, count uint32, stride, width uint64) (uint64, bool) {
	if count == 0 {
		return offset, true
	}
	hi, lo := bits.Mul64(uint64(count-1), stride)
	a, c1 := bits.Add64(offset, lo, 0)
	b, c2 := bits.Add64(a, width, 0)
	return b, hi == 0 && c1 == 0 && c2 == 0
}

// inside rejects memory that extends beyond its region.
func (v *validator) inside(e *Engine, component string, what func() string, region uint32, offset, end uint64, fits bool) {
	if uint64(region) >= uint64(len(e.RegionBytes)) {
		v.refuse("region", component, strconv.FormatUint(uint64(region), 10), "rank %v: %s are in region %d, want below the %d regions of the engine",
			e.Rank, what(), region, len(e.RegionBytes))
		return
	}
	if size := e.RegionBytes[region]; !fits || end > size {
		ends := strconv.FormatUint(end, 10)
		if !fits {
			ends = "beyond 2^64"
		}
		v.refuse("offset", component, strconv.FormatUint(offset, 10), "rank %v: %s begin at byte %d and end at %s, want within the %d bytes of region %d",
			e.Rank, what(), offset, ends, size, region)
	}
}
