package kv

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

const (
	blockBytes = 64
	blocks     = 24
)

// hybrid returns an instance with two kinds of full layers, a window and two kinds of state, in the given
// groups. Each component has its own memory, unless shared is set: then all lie in the same blocks, as in vLLM.
func hybrid(groups [5]uint32, pageTokens [3]uint32, shared bool) *Instance {
	i := &Instance{DP: 1, PP: 1, CP: 1, TP: 1, Engines: []Engine{{RegionBytes: []uint64{5 * blocks * blockBytes}}}}
	for n, name := range []string{"a", "b", "near", "ssm", "conv"} {
		c := Component{Name: name, Kind: Slot, Layers: []int{n}, Heads: 2, HeadBytes: 4, DType: UINT8, Group: groups[n]}
		s := Shard{Component: name, Heads: HeadRange{0, 2}, PageStride: blockBytes, RowStride: 8, HeadStride: 4, Layers: []LayerTensor{{Layer: n, Pages: blocks}}}
		if n < len(pageTokens) {
			c.Kind, s.PageTokens = Paged, pageTokens[n]
		}
		if name == "near" {
			c.Window = 5
		}
		if !shared {
			s.Layers[0].Offset = uint64(n) * blocks * blockBytes
		}
		i.Model.Components, i.Engines[0].Shards = append(i.Model.Components, c), append(i.Engines[0].Shards, s)
	}
	return i
}

func drawHybrid(t *rapid.T) *Instance {
	size := rapid.SampledFrom([]uint32{2, 4, 8})
	a, near := size.Draw(t, "page"), size.Draw(t, "page")
	switch rapid.IntRange(0, 3).Draw(t, "grouping") {
	case 0:
		return hybrid([5]uint32{}, [3]uint32{a, a, near}, false)
	case 1:
		return hybrid([5]uint32{7, 7, 0, 0, 2}, [3]uint32{a, a, near}, false)
	}
	groups := rapid.Permutation([]uint32{1, 2, 3, 4, 5}).Draw(t, "groups")
	return hybrid([5]uint32(groups), [3]uint32{a, size.Draw(t, "page"), near}, rapid.Bool().Draw(t, "shared"))
}

// drawPlacement takes all pages from one numbering, as an engine with shared groups must.
func drawPlacement(t *rapid.T, i *Instance, prefix, length uint64) *Placement {
	free := make([]uint32, blocks)
	for n := range free {
		free[n] = uint32(n)
	}
	free = rapid.Permutation(free).Draw(t, "pages")
	at := &Placement{Slot: free[blocks-1]}
	for _, pool := range i.Pools(Rank{}) {
		first, n := pool.Need(prefix, length)
		at.Tables, free = append(at.Tables, pool.ID().Table(PageTable{first, free[:n]})), free[n:]
	}
	return at
}

// Each side groups its components in its own way, and each row still reaches the same row of decode.
func TestGroupsMayDifferBetweenTheSides(t *testing.T) {
	seeded(t)
	rapid.Check(t, func(t *rapid.T) {
		prefill, decode := drawHybrid(t), drawHybrid(t)
		length := rapid.Uint64Range(1, 14).Draw(t, "length")
		prefix := rapid.Uint64Range(0, length).Draw(t, "prefix")
		from, to := drawPlacement(t, prefill, 0, length), drawPlacement(t, decode, prefix, length)
		pair, err := Match(prefill, decode).Pair(Route{}, Rank{}, Rank{}, prefix, length)
		if err != nil {
			t.Fatal(err)
		}
		copies, err := pair.Copies(Chunk{To: length, Last: true, Source: *from}, to)
		ranges, err2 := pair.Targets(to)
		if err != nil || err2 != nil {
			t.Fatal(err, err2)
		}
		moved, granted := map[uint64]uint64{}, map[uint64]bool{}
		for _, c := range copies {
			c.expand(func(source, target uint64) {
				for b := range c.Bytes {
					moved[target+b] = source + b
				}
			})
		}
		for _, r := range ranges {
			r.expand(func(at uint64) {
				for b := range r.Bytes {
					granted[at+b] = true
				}
			})
		}
		if !slices.Equal(slices.Sorted(maps.Keys(moved)), slices.Sorted(maps.Keys(granted))) {
			t.Fatalf("%d bytes move, and %d others are granted", len(moved), len(granted))
		}
		sources, wanted := rowsAt(prefill, from, 0, length), rowsAt(decode, to, prefix, length)
		if want := 2*2*int(length-prefix) + 2*2; len(wanted) < want {
			t.Fatalf("decode has %d rows, want at least %d", len(wanted), want)
		}
		for row, at := range wanted {
			if got, ok := moved[at]; !ok || got != sources[row] {
				t.Fatalf("%+v comes from %d (%v), want %d", row, got, ok, sources[row])
			}
		}
	})
}

type rowName struct {
	component string
	head      int
	row       uint64
}

// rowsAt returns the offsets of a request's state, and of its rows of the tokens [prefix, length) within their windows.
func rowsAt(i *Instance, at *Placement, prefix, length uint64) map[rowName]uint64 {
	rows := map[rowName]uint64{}
	note := func(r Row) {
		if w := r.Component.Window; w == 0 || r.Row+w >= length {
			rows[rowName{r.Component.Name, r.Head, r.Row}] = r.Offset
		}
	}
	i.EachRow(Rank{}, at, prefix, length, note)
	i.EachStateAt(Rank{}, at, length, note)
	return rows
}

func TestAMissingSlotOfAGroupIsNeverSlotZero(t *testing.T) {
	i := hybrid([5]uint32{0, 0, 0, 0, 2}, [3]uint32{4, 4, 4}, false)
	pair, _ := Match(i, i).Pair(Route{}, Rank{}, Rank{}, 0, 4)
	paged := []PoolTable{{PageTable: PageTable{Pages: []uint32{1}}}, {Window: 5, PageTable: PageTable{Pages: []uint32{1}}}}
	whole := &Placement{Tables: append(slices.Clone(paged), PoolID{Group: 2}.Table(PageTable{Pages: []uint32{3}}))}
	for _, slots := range [][]uint32{nil, {1, 2}, {blocks}} {
		bad := &Placement{Tables: append(slices.Clone(paged), PoolID{Group: 2}.Table(PageTable{Pages: slots}))}
		if _, err := pair.Targets(bad); err == nil {
			t.Errorf("decode's slots %v are accepted", slots)
		}
		if _, err := pair.Copies(Chunk{To: 4, Last: true, Source: *bad}, whole); err == nil {
			t.Errorf("prefill's slots %v are accepted", slots)
		}
	}
}

func TestGroupsShareMemoryOnlyPageByPage(t *testing.T) {
	all := map[uint32]uint32{1: 1, 2: 1, 3: 1, 4: 1, 5: 1}
	for name, c := range map[string]struct {
		change  func(m []Component, s []Shard)
		shared  map[uint32]uint32
		refused string
	}{
		"the same blocks":     {func([]Component, []Shard) {}, all, ""},
		"within the block":    {func(_ []Component, s []Shard) { s[1].Layers[0].Offset = 32 }, all, ""},
		"two sets of groups":  {func(_ []Component, s []Shard) { s[1].Layers[0].Offset, s[3].Layers[0].Offset = 4096, 4096 }, map[uint32]uint32{1: 1, 3: 1, 5: 1, 2: 2, 4: 2}, ""},
		"one group apart":     {func(_ []Component, s []Shard) { s[0].Layers[0].Offset = 4096 }, map[uint32]uint32{2: 2, 3: 2, 4: 2, 5: 2}, ""},
		"into the next block": {func(_ []Component, s []Shard) { s[1].Layers[0].Offset = 33 }, nil, "overlap"},
		"one block later":     {func(_ []Component, s []Shard) { s[1].Layers[0].Offset = blockBytes }, nil, "overlap"},
		"another stride":      {func(_ []Component, s []Shard) { s[1].PageStride = 2 * blockBytes }, nil, "overlap"},
		"within one group":    {func(m []Component, _ []Shard) { m[1].Group = 1 }, nil, "overlap"},
		"with group 0":        {func(m []Component, _ []Shard) { m[1].Group = 0 }, nil, "overlap"},
		"two windows":         {func(m []Component, _ []Shard) { m[2].Group = 1 }, nil, "the same kind and window"},
		"pages and state":     {func(m []Component, _ []Shard) { m[3].Group = 1 }, nil, "the same kind and window"},
	} {
		i := hybrid([5]uint32{1, 2, 3, 4, 5}, [3]uint32{4, 4, 4}, true)
		c.change(i.Model.Components, i.Engines[0].Shards)
		switch reasons := i.Validate(); {
		case c.refused == "" && (len(reasons) > 0 || !maps.Equal(i.SharedGroups(Rank{}), c.shared)):
			t.Errorf("%s: got %v and %v, want %v", name, reasons, i.SharedGroups(Rank{}), c.shared)
		case c.refused != "" && (len(reasons) == 0 || !strings.Contains(reasons[0].Text, c.refused)):
			t.Errorf("%s: got %v, want %q", name, reasons, c.refused)
		}
	}
}
