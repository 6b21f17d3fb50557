package paths

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvferry/kv"
	"kvferry/transport/rdma"
)

type failer interface{ Fatal(...any) }

// plan returns the copies of the tokens from a chunk's first on, and the ranges of their grant.
func plan(t failer, prefill, decode kv.Deployment, prefix, chunk, length uint64) ([]kv.Copy, []kv.Range) {
	var instances [2]*kv.Instance
	var places [2]kv.Placement
	for i, d := range []kv.Deployment{prefill, decode} {
		d.DP, d.PP = 1, 1
		var reasons []kv.Reason
		if instances[i], reasons = d.Instance(4 * uint32(length)); len(reasons) > 0 {
			t.Fatal(reasons)
		}
		page, first := uint64(d.PageTokens), uint64(i)*prefix
		table := kv.PageTable{First: first / page * page}
		for n := first / page; n*page < length; n++ {
			table.Pages = append(table.Pages, uint32(n)*uint32(2+i)) // no two pages are adjacent
		}
		places[i].Tables = []kv.PoolTable{{PageTable: table}}
	}
	pair, err := kv.Match(instances[0], instances[1]).Pair(kv.Route{}, kv.Rank{}, kv.Rank{}, prefix, length)
	if err != nil {
		t.Fatal(err)
	}
	ranges, err := pair.Targets(&places[1])
	if err != nil {
		t.Fatal(err)
	}
	copies, err := pair.Copies(kv.Chunk{From: chunk, To: length, Source: places[0], Last: true}, &places[1])
	if err != nil {
		t.Fatal(err)
	}
	return copies, ranges
}

func model(layers []int, keyBytes, valueBytes uint64) kv.Model {
	return kv.Model{ID: "m", Components: []kv.Component{
		{Name: "k", Kind: kv.Paged, Layers: layers, Heads: 4, HeadBytes: keyBytes, DType: kv.UINT8, Tensor: "kv"},
		{Name: "v", Kind: kv.Paged, Layers: layers, Heads: 4, HeadBytes: valueBytes, DType: kv.UINT8, Tensor: "kv"},
	}}
}

type address struct{ region, offset uint64 }

// sources returns the source of each byte that copies write.
func sources(copies []kv.Copy) map[address]address {
	all := map[address]address{}
	at := func(p kv.Place, unit, i, j uint32, b uint64) address {
		return address{uint64(p.Region), p.Offset + uint64(unit)*p.UnitStride + uint64(i)*p.Stride[0] + uint64(j)*p.Stride[1] + b}
	}
	for _, c := range copies {
		for _, r := range c.Runs {
			for n := range r.Count {
				for row := range c.Count[0] * c.Count[1] {
					for b := range c.Bytes {
						i, j := row/c.Count[1], row%c.Count[1]
						all[at(c.Target, r.Target+n*r.TargetStep, i, j, b)] = at(c.Source, r.Source+n*r.SourceStep, i, j, b)
					}
				}
			}
		}
	}
	return all
}

// inPlace returns copies that write each byte of some ranges to itself.
func inPlace(ranges []kv.Range) (copies []kv.Copy) {
	for _, r := range ranges {
		at := kv.Place{Region: r.Region, Offset: r.Offset, UnitStride: r.UnitStride, Stride: r.Stride}
		for _, run := range r.Runs {
			copies = append(copies, kv.Copy{Source: at, Target: at, Bytes: r.Bytes, Count: r.Count, Runs: []kv.PairRun{
				{Source: run.First, Target: run.First, Count: run.Count, SourceStep: run.Step, TargetStep: run.Step},
			}})
		}
	}
	return copies
}

// targets returns the rows that copies write, as a provider checks them.
func targets(copies []kv.Copy) (ranges []rdma.Range) {
	for _, c := range copies {
		to := c.Target
		r := rdma.Range{Region: rdma.RegionID(to.Region), Offset: to.Offset, UnitStride: to.UnitStride, Bytes: c.Bytes, Count: c.Count, Stride: to.Stride}
		for _, run := range c.Runs {
			r.Runs = append(r.Runs, rdma.Run{First: run.Target, Count: run.Count, Step: run.TargetStep})
		}
		ranges = append(ranges, r)
	}
	return ranges
}

func TestMergedCopiesMoveTheSameBytesWithinTheMergedGrant(t *testing.T) {
	layouts := rapid.Permutation([]string{"layer", "page", "part", "row", "head"}).Filter(func(axes []string) bool {
		return slices.Index(axes, "page") < slices.Index(axes, "row")
	})
	rapid.Check(t, func(t *rapid.T) {
		m := model([]int{0, 1, 2}, 2, rapid.Uint64Range(2, 3).Draw(t, "value bytes"))
		side := func(name string) kv.Deployment {
			return kv.Deployment{
				Model: m, TP: rapid.SampledFrom([]int{1, 2, 4}).Draw(t, name+" tp"), PageTokens: rapid.SampledFrom([]uint32{1, 2, 4}).Draw(t, name+" page"),
				Layout: kv.Layout(strings.Join(layouts.Draw(t, name+" layout"), ",")),
			}
		}
		prefill, decode := side("prefill"), side("decode")
		if rapid.Bool().Draw(t, "equal layouts") {
			decode.Layout = prefill.Layout
		}
		length := rapid.Uint64Range(1, 12).Draw(t, "length")
		copies, ranges := plan(t, prefill, decode, rapid.Uint64Range(0, length-1).Draw(t, "prefix"), rapid.Uint64Range(0, length-1).Draw(t, "chunk"), length)
		mergedCopies, mergedRanges := MergeCopies(copies), MergeRanges(ranges)
		if !maps.Equal(sources(copies), sources(mergedCopies)) || !maps.Equal(sources(inPlace(ranges)), sources(inPlace(mergedRanges))) {
			t.Fatal("merging has changed the bytes")
		}
		permit, err := rdma.Compile(&rdma.Grant{Ranges: targets(inPlace(mergedRanges))}, func(rdma.RegionID) (uint64, bool) { return rdma.Unbounded, true })
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range targets(mergedCopies) {
			if err := permit.CoversRange("target", &r); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestRowsThatAreAdjacentOnBothSidesBecomeOnePiece(t *testing.T) {
	const layers, pages, tokens, heads = 2, 3, 16, 4
	for _, c := range []struct {
		prefill, decode kv.Layout
		want            uint64
	}{
		{"layer,page,head,row,part", "layer,page,head,row,part", layers * pages}, // vLLM
		{"page,layer,row,head,part", "page,layer,row,head,part", pages},
		{"page,layer,row,head,part", "layer,page,row,head,part", layers * pages},
		{"layer,page,head,row,part", "layer,page,row,head,part", layers * pages * tokens * heads},
		{"layer,part,page,row,head", "layer,part,page,row,head", 2 * layers * pages},
	} {
		side := func(l kv.Layout) kv.Deployment {
			return kv.Deployment{Model: model([]int{0, 1}, 256, 256), TP: 1, PageTokens: tokens, Layout: l}
		}
		copies, _ := plan(t, side(c.prefill), side(c.decode), 0, 0, pages*tokens)
		if got := Pieces(MergeCopies(copies)); got != c.want {
			t.Errorf("%s to %s: got %d pieces, want %d", c.prefill, c.decode, got, c.want)
		}
	}
}

func TestConsecutivePagesWithoutGapsAreOnePiece(t *testing.T) {
	at := kv.Place{UnitStride: 256}
	c := kv.Copy{Source: at, Target: at, Bytes: 256, Count: [2]uint32{1, 1}, Runs: []kv.PairRun{
		{Count: 100, SourceStep: 1, TargetStep: 1}, {Source: 100, Target: 100, Count: 7, SourceStep: 1, TargetStep: 2},
	}}
	if got := Pieces([]kv.Copy{c}); got != 1+7 {
		t.Errorf("got %d pieces, want 8", got)
	}
}
