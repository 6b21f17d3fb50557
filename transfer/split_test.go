package transfer

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"kvferry/kv"
)

// pairsOf expands runs to pairs of units.
func pairsOf(runs []kv.PairRun) [][2]uint32 {
	var out [][2]uint32
	for _, r := range runs {
		for i := range r.Count {
			out = append(out, [2]uint32{r.Source + i*r.SourceStep, r.Target + i*r.TargetStep})
		}
	}
	return out
}

// scatteredRuns returns runs with n units in all, and at most the given number each.
func scatteredRuns(rng *rand.Rand, n, longest uint32) (runs []kv.PairRun) {
	for n > 0 {
		r := kv.PairRun{Source: rng.Uint32N(1 << 20), Target: rng.Uint32N(1 << 20), Count: min(n, 1+rng.Uint32N(longest)), SourceStep: 1 + rng.Uint32N(3), TargetStep: 1 + rng.Uint32N(3)}
		runs, n = append(runs, r), n-r.Count
	}
	return runs
}

// The writes that split returns hold the same units of each copy as its input, in the same order. No
// write is larger than the limit unless it is a single unit.
func TestSplitKeepsEveryUnit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
		scale := rapid.SampledFrom([]uint32{1, scatteredUnitsMost / 10}).Draw(t, "scale")
		var copies []kv.Copy
		var runs []kv.PairRun
		want := map[int][][2]uint32{}
		for layer := range rapid.IntRange(0, 6).Draw(t, "copies") {
			switch list := rapid.SampledFrom([]string{"new", "same", "shorter"}).Draw(t, "list"); {
			case list == "new" || layer == 0:
				runs = scatteredRuns(rng, 1+rng.Uint32N(36*scale), 1+rng.Uint32N(9*scale))
			case list == "shorter":
				runs = runs[:1+rng.IntN(len(runs))]
			}
			copies = append(copies, kv.Copy{
				Layer: layer, Source: kv.Place{Offset: rng.Uint64()}, Target: kv.Place{Offset: rng.Uint64()},
				Bytes: 1 + rng.Uint64N(9), Count: [2]uint32{1 + rng.Uint32N(3), 1 + rng.Uint32N(3)}, Runs: runs,
			})
			want[layer] = pairsOf(runs)
		}
		most := rapid.Uint64Range(1, uint64(200*scale*scale)).Draw(t, "most")
		got := map[int][][2]uint32{}
		for _, write := range split(copies, most) {
			n := uint64(0)
			for _, c := range write {
				got[c.Layer] = append(got[c.Layer], pairsOf(c.Runs)...)
				n += units(c.Runs)
				c.Runs = copies[c.Layer].Runs
				if !reflect.DeepEqual(c, copies[c.Layer]) {
					t.Fatalf("got the copy %+v, want %+v", c, copies[c.Layer])
				}
			}
			if bytes := copyBytes(write); n == 0 || bytes > most && n > 1 {
				t.Fatalf("a write has %d units and %d bytes, the limit is %d", n, bytes, most)
			}
		}
		for _, c := range copies {
			if !slices.Equal(got[c.Layer], want[c.Layer]) {
				t.Fatalf("layer %d: got %v, want %v", c.Layer, got[c.Layer], want[c.Layer])
			}
			if !slices.Equal(pairsOf(c.Runs), want[c.Layer]) {
				t.Fatal("split changed the runs that it was given")
			}
		}
	})
}

// The ring and the providers remember the last list, so each change of the list costs them a pass over it.
func TestTheLayersOfALongPromptShareEachBand(t *testing.T) {
	const layers, most = 80, 8 << 20
	for _, pageBytes := range []uint64{132, 256, 1152, 8 << 10, 72 << 10} {
		for _, pages := range []uint32{7777, 33_333, 100_001} {
			layer := kv.Copy{Bytes: pageBytes, Count: [2]uint32{1, 1}, Runs: scatteredRuns(rand.New(rand.NewPCG(1, 1)), pages, 7)}
			var last []kv.PairRun
			read := uint64(0)
			for _, c := range slices.Concat(split(slices.Repeat([]kv.Copy{layer}, layers), most)...) {
				if last == nil || &c.Runs[0] != &last[0] {
					last, read = c.Runs, read+units(c.Runs)
				}
			}
			if read != uint64(pages) {
				t.Errorf("%d pages of %d bytes: the lists have %d pages, want each once", pages, pageBytes, read)
			}
		}
	}
}

func TestTheWritesOfALongPromptAreNearlyFull(t *testing.T) {
	const most = 8 << 20
	for pageBytes := uint64(128); pageBytes < 256<<10; pageBytes += pageBytes / 8 {
		layer := kv.Copy{Bytes: pageBytes, Count: [2]uint32{1, 1}, Runs: []kv.PairRun{{Count: 33_333, SourceStep: 1, TargetStep: 1}}}
		copies := slices.Repeat([]kv.Copy{layer}, 32)
		if mean := copyBytes(copies) / uint64(len(split(copies, most))); mean < most*3/4 {
			t.Errorf("pages of %d bytes: got writes of %d bytes, want at least three quarters of %d", pageBytes, mean, most)
		}
	}
}

func TestAChunkOfSmallPagesInLongRunsStaysOneCopyForEachLayer(t *testing.T) {
	layer := kv.Copy{Bytes: 256, Count: [2]uint32{1, 1}, Runs: scatteredRuns(rand.New(rand.NewPCG(1, 1)), 8192, 64)}
	if got := len(slices.Concat(split(slices.Repeat([]kv.Copy{layer}, 160), 8<<20)...)); got != 160 {
		t.Errorf("got %d copies, want 160", got)
	}
}
