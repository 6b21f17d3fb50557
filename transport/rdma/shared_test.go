package rdma

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// drawLayers draws a grant whose ranges share their runs, and copies into it. Their lists of runs
// are slices of one array, so that some are the same and some only start at the same element.
func drawLayers(t *rapid.T) (g Grant, copies []Copy) {
	first := drawRange(t, "range")
	for layer := range rapid.Uint64Range(1, 3).Draw(t, "layers") {
		r := first
		r.Offset += layer * rapid.SampledFrom([]uint64{1, r.UnitStride, 40 * r.UnitStride}).Draw(t, "apart")
		r.Runs = r.Runs[:rapid.IntRange(1, len(r.Runs)).Draw(t, "granted runs")]
		g.Ranges = append(g.Ranges, r)
	}
	var array []PairRun
	for _, r := range slices.Concat(first.Runs, drawRange(t, "more").Runs[:1]) {
		array = append(array, PairRun{r.First + 1, r.First, r.Count, r.Step, r.Step})
	}
	for range rapid.IntRange(1, 4).Draw(t, "copies") {
		r := rapid.SampledFrom(g.Ranges).Draw(t, "like")
		c := Copy{Target: Place{r.Region, r.Offset, r.UnitStride, r.Stride}, Bytes: r.Bytes, Count: r.Count}
		switch rapid.IntRange(0, 7).Draw(t, "change") {
		case 5:
			c = drawCopy(t, &r)
		case 6:
			c.Target.Offset += r.UnitStride
		case 7:
			c.Target.UnitStride *= rapid.Uint64Range(0, 2).Draw(t, "stride")
		}
		c.Source, c.Runs = c.Target, array[:rapid.IntRange(1, len(array)).Draw(t, "runs")]
		copies = append(copies, c)
	}
	return g, copies
}

func TestCoversAllAgreesWithByteSets(t *testing.T) {
	answers := map[bool]int{}
	rapid.Check(t, func(t *rapid.T) {
		for range 20 {
			g, copies := drawLayers(t)
			p, err := Compile(&g, func(RegionID) (uint64, bool) { return Unbounded, true })
			if err != nil {
				t.Fatal(err)
			}
			var want error
			for i := range copies {
				if !sameAnswer(t, &g, p, &copies[i]) && want == nil {
					want = p.Covers("c", &copies[i])
				}
				if got := p.CoversAll("c", copies[:i+1]); fmt.Sprint(got) != fmt.Sprint(want) {
					t.Fatalf("%d copies: got %v, want %v", i+1, got, want)
				}
			}
			answers[want == nil]++
		}
	})
	if len(answers) != 2 {
		t.Errorf("got the answers %v, want some of each", answers)
	}
}

func TestWritesWithSharedRunsAreCheckedAndCountedLikeOthers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		_, copies := drawLayers(t)
		limit := rapid.Uint64Range(1, 4*testRegion).Draw(t, "region")
		length := func(RegionID) (uint64, bool) { return limit, true }
		for range 2 { // the second round reuses the lists with other contents
			shared, apart, bytes := Write{Copies: copies}, Write{Copies: slices.Clone(copies)}, uint64(0)
			for i := range copies {
				apart.Copies[i].Runs = slices.Clone(copies[i].Runs)
				r := targetOf(&copies[i])
				eachRow(&r, func(uint64) { bytes += r.Bytes })
			}
			if got, want := shared.Check(length), apart.Check(length); fmt.Sprint(got) != fmt.Sprint(want) {
				t.Fatalf("got %v, want %v", got, want)
			}
			if shared.Bytes() != bytes {
				t.Fatalf("got %d bytes, want %d", shared.Bytes(), bytes)
			}
			runs := rapid.SampledFrom(copies).Draw(t, "changed").Runs
			runs[len(runs)-1].Count = rapid.Uint32Range(0, 40).Draw(t, "count")
		}
	})
}

func TestUnitSetsAgreeWithMaps(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		runs, base := drawRange(t, "range").Runs, rapid.SampledFrom([]uint32{0, 50, unitMax - 2000}).Draw(t, "base")
		has := map[uint64]bool{}
		for i := range runs {
			r := &runs[i]
			r.First = base + r.First*rapid.SampledFrom([]uint32{1, 7, 90}).Draw(t, "spread")
			for k := range r.Count {
				has[uint64(r.First+k*r.Step)] = true
			}
		}
		sorted := &unitSet{}
		sorted.sort(runs)
		bits := newUnitSet(slices.Concat(runs, runs)) // enough runs for any spread
		if bits.bits == nil {
			t.Fatal("got a set of runs, want one of bits")
		}
		for u := uint64(max(base, 70) - 70); u < uint64(base)+2100; u++ {
			for step := range uint64(4) {
				want := uint64(0)
				for want < 5 && has[u+want*step] {
					want++
				}
				for _, s := range []*unitSet{sorted, bits} {
					if got := s.follow(u, 5, step); got > want || got == 0 && want > 0 {
						t.Fatalf("%+v: from %d in steps of %d: got %d units, want %d", s, u, step, got, want)
					}
				}
			}
		}
	})
}
