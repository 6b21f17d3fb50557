package kv

import (
	"fmt"
	"slices"
	"testing"
)

// This file has a small, deterministic test for each dimension in which an off-by-one error can misplace a
// byte: heads, layers, pages, padding, sections, windows, row groups, page ranges, turns, prefixes and
// slots. The tests label every byte, apply Pair.Copies and compare the result with the reference loop.
// Expected placements and shards are literals or are computed independently of the code under test.

// gaps multiplies all strides and offsets of an instance by the factor `times`.
func gaps(i *Instance, times uint64) *Instance {
	for n := range i.Engines {
		e := &i.Engines[n]
		for k := range e.Shards {
			s := &e.Shards[k]
			s.PageStride, s.RowStride, s.HeadStride = s.PageStride*times, s.RowStride*times, s.HeadStride*times
			for l := range s.Layers {
				s.Layers[l].Offset *= times
			}
		}
		e.Meta.Offset *= times
		e.RegionBytes[0] *= times
	}
	return i
}

// with returns a modified copy of the deployment.
func (d *Deployment) with(change func(d *Deployment)) *Deployment {
	of := *d
	of.Model.Components = slices.Clone(d.Model.Components)
	change(&of)
	return &of
}

func (d *Deployment) withPages(tokens uint32) *Deployment {
	return d.with(func(d *Deployment) { d.PageTokens = tokens })
}

func (d *Deployment) withOrder(l Layout) *Deployment {
	return d.with(func(d *Deployment) { d.Layout = l })
}

func (d *Deployment) withSplit(cp int, s Split) *Deployment {
	return d.with(func(d *Deployment) { d.CP, d.Split = cp, s })
}

// declared returns a deployment of the given components, with dtype uint8. By default a component is paged
// and is on layers 0 and 1.
func declared(tp int, page uint32, cs ...Component) *Deployment {
	d := &Deployment{Model: Model{ID: "m"}, TP: tp, PP: 1, DP: 1, PageTokens: page, Layout: NHD}
	for _, c := range cs {
		c.DType = UINT8
		if c.Kind == 0 {
			c.Kind = Paged
		}
		if c.Layers == nil {
			c.Layers = []int{0, 1}
		}
		d.Model.Components = append(d.Model.Components, c)
	}
	return d
}

func mlaOf(tp int, page uint32) *Deployment {
	return declared(tp, page, Component{Name: "latent", Heads: 1, HeadBytes: 3})
}

func TestHeadsGoToTheirPlace(t *testing.T) {
	for _, tc := range []struct {
		heads           int
		prefill, decode []HeadRange // by rank
	}{
		{8, []HeadRange{{0, 4}, {4, 8}}, []HeadRange{{0, 2}, {2, 4}, {4, 6}, {6, 8}}},
		{8, []HeadRange{{0, 2}, {2, 4}, {4, 6}, {6, 8}}, []HeadRange{{0, 8}}},
		{6, []HeadRange{{0, 2}, {2, 4}, {4, 6}}, []HeadRange{{0, 3}, {3, 6}}},
		{2, []HeadRange{{0, 2}}, []HeadRange{{0, 1}, {0, 1}, {1, 2}, {1, 2}}},
		{4, []HeadRange{{0, 1}, {0, 1}, {1, 2}, {1, 2}, {2, 3}, {2, 3}, {3, 4}, {3, 4}}, []HeadRange{{0, 2}, {2, 4}}},
		{10, []HeadRange{{0, 5}, {5, 10}}, []HeadRange{{0, 2}, {2, 4}, {4, 6}, {6, 8}, {8, 10}}},
	} {
		t.Run(fmt.Sprintf("%d heads %d to %d", tc.heads, len(tc.prefill), len(tc.decode)), func(t *testing.T) {
			p, d := attentionOf(2, tc.heads, len(tc.prefill)), attentionOf(2, tc.heads, len(tc.decode))
			for side, want := range map[*Deployment][]HeadRange{p: tc.prefill, d: tc.decode} {
				for n, e := range mustInstance(t, side).Engines {
					if got := e.Shards[0].Heads; got != want[n] {
						t.Errorf("rank %d of %d has heads %v, want %v", n, len(want), got, want[n])
					}
				}
			}
			for _, orders := range [][2]Layout{{NHD, NHD}, {NHD, HND}, {HND, NHD}, {HND, HND}} {
				r := trip{prefill: p.withOrder(orders[0]), decode: d.withOrder(orders[1]), prefix: 3, length: 18, ends: []uint64{7}}
				r.arrives(t)
				// Repeat with a gap after each head, so that no rows can be merged.
				arrivesBetween(t, r, gaps(laidOut(t, r.prefill, r.length), 3), gaps(laidOut(t, r.decode, r.length), 2))
			}
		})
	}
}

func TestLayersGoToTheirPlace(t *testing.T) {
	some := func(d *Deployment) *Deployment {
		return d.edit("v", func(c *Component) { c.Layers = []int{1, 2, 5} })
	}
	for _, tc := range []struct {
		name            string
		prefill, decode *Deployment
		stages          []string // layers of k of each prefill stage
	}{
		{"7 and 8 of 15", attentionOf(15, 2, 1, 7, 8), attentionOf(15, 2, 1), []string{"0-6", "7-14"}},
		{"8 and 7 of 15", attentionOf(15, 2, 1, 8, 7), attentionOf(15, 2, 1, 7, 8), []string{"0-7", "8-14"}},
		{"as even as possible", attentionOf(7, 2, 1).with(func(d *Deployment) { d.PP = 3 }), attentionOf(7, 2, 1, 6, 1), []string{"0-2", "3-4", "5-6"}},
		{"one stage to three", attentionOf(6, 2, 1), attentionOf(6, 2, 1, 1, 2, 3), []string{"0-5"}},
		{"some layers", some(attentionOf(6, 2, 1, 2, 4)), some(attentionOf(6, 2, 1, 5, 1)), []string{"0-1", "2-5"}},
		{"a large gap in the layer numbers", attentionOf(3, 2, 1, 2, 1).edit("v", func(c *Component) { c.Layers = []int{0, 1, 61} }).with(func(d *Deployment) { d.PPLayers = []int{2, 2} }),
			attentionOf(3, 2, 1).edit("v", func(c *Component) { c.Layers = []int{0, 1, 61} }), []string{"0-1", "2"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			for n, e := range mustInstance(t, tc.prefill).Engines {
				var got []int
				for _, l := range e.shard("k").Layers {
					got = append(got, l.Layer)
				}
				if FormatLayers(got) != tc.stages[n] {
					t.Errorf("stage %d has layers %s of k, want %s", n, FormatLayers(got), tc.stages[n])
				}
			}
			for _, cut := range []int{0, 1, 6, 7, 8} {
				for _, order := range []Layout{NHD, "page,layer,row,head"} {
					trip{prefill: tc.prefill.withOrder(order), decode: tc.decode, length: 9, ends: []uint64{5}, cut: cut}.arrives(t)
				}
			}
		})
	}
}

func TestPagesGoToTheirPlace(t *testing.T) {
	for _, sizes := range [][2]uint32{{4, 4}, {16, 64}, {64, 16}, {1, 32}, {3, 7}, {5, 4}, {6, 4}} {
		t.Run(fmt.Sprintf("pages of %d to %d", sizes[0], sizes[1]), func(t *testing.T) {
			for _, length := range []uint64{1, 3, 4, 5, 15, 16, 17, 63, 64, 65, 130} {
				for _, ends := range [][]uint64{nil, {5, 16, 64}} {
					trip{prefill: attentionOf(1, 2, 1).withPages(sizes[0]), decode: attentionOf(1, 2, 1).withPages(sizes[1]).withOrder(HND), length: length, ends: ends}.arrives(t)
				}
			}
		})
	}
}

// Tokens that decode already holds are never written, even if the prefix ends inside a page.
func TestPrefixStaysAsItIs(t *testing.T) {
	for prefix := range uint64(18) {
		for _, pages := range [][2]uint32{{4, 4}, {4, 6}, {8, 2}} {
			for _, ends := range [][]uint64{nil, {4, 6, 13}} {
				trip{prefill: attentionOf(1, 2, 1).withPages(pages[0]), decode: attentionOf(1, 2, 1).withPages(pages[1]), prefix: prefix, length: 17, ends: ends}.arrives(t)
			}
		}
	}
}

// A page may be longer than its rows.
func TestPaddedPagesGoToTheirPlace(t *testing.T) {
	for _, align := range [][2]uint64{{0, 7}, {16, 0}, {16, 24}, {1, 64}} {
		padded := func(align uint64) *Deployment {
			return attentionOf(2, 2, 1).with(func(d *Deployment) { d.PageAlign = align })
		}
		trip{prefill: padded(align[0]).withPages(3), decode: padded(align[1]).withPages(4), prefix: 2, length: 25, ends: []uint64{11}}.arrives(t)
	}
	for _, tc := range [][2]uint64{{0, 32}, {1, 32}, {32, 32}, {33, 33}, {7, 35}, {31, 62}, {576, 576}} {
		i := mustInstance(t, attentionOf(2, 2, 1).with(func(d *Deployment) { d.PageAlign = tc[0] }))
		if got := i.Engines[0].Shards[0].PageStride; got != tc[1] {
			t.Errorf("pages of 32 bytes at multiples of %d: page_stride is %d, want %d", tc[0], got, tc[1])
		}
	}
}

// Components that share a tensor are each divided by their own heads, in any layout.
func TestSectionsGoToTheirPlace(t *testing.T) {
	sections := func(tp int, order Layout, tensors ...string) *Deployment {
		return declared(tp, 4,
			Component{Name: "k", Heads: 4, HeadBytes: 3, Tensor: tensors[0]},
			Component{Name: "v", Heads: 4, HeadBytes: 2, Tensor: tensors[0]},
			Component{Name: "conv.q", Kind: Slot, Heads: 4, HeadBytes: 1, SlotRows: 3, Tensor: tensors[1]},
			Component{Name: "conv.k", Kind: Slot, Heads: 4, HeadBytes: 1, SlotRows: 3, Tensor: tensors[1]},
			Component{Name: "conv.v", Kind: Slot, Heads: 8, HeadBytes: 2, SlotRows: 3, Tensor: tensors[1]},
		).withOrder(order)
	}
	orders := []Layout{NHD, HND, "part,layer,page,row,head", "layer,part,page,row,head", "page,layer,part,head,row"}
	for _, tps := range [][2]int{{1, 2}, {2, 1}, {4, 2}, {2, 8}} {
		t.Run(fmt.Sprintf("tp %d to %d", tps[0], tps[1]), func(t *testing.T) {
			for n, order := range orders {
				other := orders[(n+2)%len(orders)]
				trip{prefill: sections(tps[0], order, "kv", "conv"), decode: sections(tps[1], other, "kv", "conv"), prefix: 1, length: 10, ends: []uint64{6}}.arrives(t)
				trip{prefill: sections(tps[0], order, "kv", "conv"), decode: sections(tps[1], order, "", ""), length: 5}.arrives(t)
			}
		})
	}
}

// The components of a tensor are adjacent, in the order of their declaration.
func TestSectionsLieInOrder(t *testing.T) {
	d := declared(2, 4,
		Component{Name: "x", Kind: Slot, Heads: 8, HeadBytes: 1, SlotRows: 3, Tensor: "conv", Layers: []int{0}},
		Component{Name: "b", Kind: Slot, Heads: 4, HeadBytes: 1, SlotRows: 3, Tensor: "conv", Layers: []int{0}},
		Component{Name: "c", Kind: Slot, Heads: 4, HeadBytes: 1, SlotRows: 3, Tensor: "conv", Layers: []int{0}})
	for _, s := range mustInstance(t, d).Engines[1].Shards {
		want := map[string]uint64{"x": 0, "b": 4, "c": 6}[s.Component]
		if s.Layers[0].Offset != want || s.RowStride != 8 || s.PageStride != 24 {
			t.Errorf("%s begins at byte %d in rows of %d and slots of %d, want %d, 8 and 24", s.Component, s.Layers[0].Offset, s.RowStride, s.PageStride, want)
		}
	}
}

func TestStateGoesToItsSlot(t *testing.T) {
	state := func(tp int, order Layout) *Deployment {
		return declared(tp, 4, Component{Name: "k", Heads: 2, HeadBytes: 3},
			Component{Name: "ssm", Kind: Slot, Heads: 4, HeadBytes: 5, Layers: []int{0}},
			Component{Name: "conv", Kind: Slot, Heads: 8, HeadBytes: 2, SlotRows: 3, Layers: []int{1}}).withOrder(order)
	}
	for _, tps := range [][2]int{{1, 1}, {1, 2}, {4, 1}, {2, 4}} {
		for _, cut := range []int{0, 1} {
			trip{prefill: state(tps[0], NHD), decode: state(tps[1], HND), length: 9, ends: []uint64{4}, cut: cut}.arrives(t)
			trip{prefill: state(tps[0], HND), decode: state(tps[1], NHD), prefix: 9, length: 9, cut: cut}.arrives(t)
			trip{prefill: state(tps[0], NHD), decode: state(tps[1], NHD), length: 1, cut: cut}.arrives(t)
		}
	}
}

// windowOf returns a deployment in which k keeps all tokens and swa keeps a window.
func windowOf(tp int, page uint32, window uint64) *Deployment {
	return declared(tp, page, Component{Name: "k", Heads: 2, HeadBytes: 2}, Component{Name: "swa", Heads: 2, HeadBytes: 3, Window: window})
}

// A windowed pool starts at the page that contains token max(prefix, length - window).
func TestWindowsBeginAtAPage(t *testing.T) {
	for _, tc := range []struct {
		page           uint32
		window         uint64
		prefix, length uint64
		first          uint64
		pages          int
	}{
		{16, 128, 0, 128, 0, 8}, {16, 128, 0, 129, 0, 9}, {16, 128, 0, 143, 0, 9}, {16, 128, 0, 144, 16, 8}, {16, 128, 0, 145, 16, 9},
		{16, 128, 0, 300, 160, 9}, {16, 128, 160, 300, 160, 9}, {16, 128, 176, 300, 176, 8}, {16, 128, 177, 300, 176, 8}, {16, 128, 299, 300, 288, 1},
		{4, 5, 0, 5, 0, 2}, {4, 5, 0, 8, 0, 2}, {4, 5, 0, 9, 4, 2}, {4, 5, 0, 10, 4, 2}, {4, 1, 0, 9, 8, 1}, {4, 1, 0, 8, 4, 1},
	} {
		i := mustInstance(t, windowOf(1, tc.page, tc.window))
		pool, _ := i.Pool(Rank{}, tc.window)
		if first, n := pool.Need(tc.prefix, tc.length); first != tc.first || n != tc.pages {
			t.Errorf("pages of %d, window %d, tokens [%d,%d): %d pages from token %d, want %d from %d", tc.page, tc.window, tc.prefix, tc.length, n, first, tc.pages, tc.first)
		}
	}
	for _, window := range []uint64{1, 4, 5, 16, 17} {
		t.Run(fmt.Sprintf("window %d", window), func(t *testing.T) {
			for _, pages := range [][2]uint32{{4, 4}, {4, 8}, {8, 4}, {3, 5}} {
				for _, length := range []uint64{1, 4, 5, 6, 16, 17, 23, 24, 25} {
					for _, prefix := range []uint64{0, 3, length - min(length, window+1), length - min(length, window), length - 1} {
						if prefix > length {
							continue
						}
						trip{prefill: windowOf(1, pages[0], window), decode: windowOf(2, pages[1], window), prefix: prefix, length: length, ends: []uint64{7, 20}}.arrives(t)
					}
				}
			}
		})
	}
}

// A multi-token row is sent with the chunk that has its last token. The state of an incomplete group is sent
// with the last chunk.
func TestRowGroupsAreSentWhenComplete(t *testing.T) {
	grouped := func(q, page uint32) *Deployment {
		return declared(1, page, Component{Name: "latent", Heads: 1, HeadBytes: 2},
			Component{Name: "c", Heads: 1, HeadBytes: 3, RowTokens: q},
			Component{Name: "open", Kind: Slot, Heads: 1, HeadBytes: 2, RowTokens: q, SlotRows: q})
	}
	for _, q := range []uint32{4, 8} {
		t.Run(fmt.Sprintf("rows of %d tokens", q), func(t *testing.T) {
			for length := uint64(1); length < 26; length++ {
				for _, prefix := range []uint64{0, 1, uint64(q) - 1, uint64(q), uint64(q) + 1} {
					if prefix <= length {
						trip{prefill: grouped(q, 8), decode: grouped(q, 16), prefix: prefix, length: length, ends: []uint64{3, 4, 9, 15, 16, 23}}.arrives(t)
					}
				}
			}
			fit := Match(mustInstance(t, grouped(q, 8)), mustInstance(t, grouped(q, 8)))
			for _, tc := range []struct {
				prefix, length, start, rows uint64
				open                        bool
			}{
				{0, uint64(q) - 1, 0, 0, true}, {0, uint64(q), 0, 1, false}, {0, uint64(q) + 1, 0, 1, true}, {0, 3 * uint64(q), 0, 3, false},
				{1, 2 * uint64(q), 0, 2, false}, // the whole row is sent if any of its tokens is needed
				{uint64(q), 2*uint64(q) + 1, 1, 1, true}, {uint64(q) + 1, 2 * uint64(q), 1, 1, false},
			} {
				p, err := fit.Pair(Route{}, Rank{}, Rank{}, tc.prefix, tc.length)
				if err != nil {
					t.Fatal(err)
				}
				var start, rows uint64
				open := false
				for _, b := range p.Boxes {
					if b.Component == "c" {
						start, rows = b.Start, b.Rows
					}
					open = open || b.Component == "open"
				}
				if start != tc.start || rows != tc.rows || open != tc.open {
					t.Errorf("tokens [%d,%d): %d rows from %d and open state %v, want %d from %d and %v", tc.prefix, tc.length, rows, start, open, tc.rows, tc.start, tc.open)
				}
			}
		})
	}
}

// The CP ranks' page ranges cover a request without gaps. The earlier ranks take the remainder.
func TestPageRangesMeet(t *testing.T) {
	for _, tc := range []struct {
		cp, length int
		want       [][2]uint64 // rows of each rank
	}{
		{3, 40, [][2]uint64{{0, 16}, {16, 28}, {28, 40}}},
		{3, 37, [][2]uint64{{0, 16}, {16, 28}, {28, 37}}},
		{2, 12, [][2]uint64{{0, 8}, {8, 12}}},
		{4, 9, [][2]uint64{{0, 4}, {4, 8}, {8, 9}, {0, 0}}},
	} {
		fit := Match(mustInstance(t, mlaOf(1, 4).withSplit(tc.cp, PageRanges)), mustInstance(t, mlaOf(1, 4)))
		for cp, want := range tc.want {
			p, err := fit.Pair(Route{}, Rank{CP: cp}, Rank{}, 0, uint64(tc.length))
			if err != nil {
				t.Fatal(err)
			}
			var got [2]uint64
			for _, b := range p.Boxes {
				got = [2]uint64{b.Start, b.Start + b.Rows}
			}
			if got != want {
				t.Errorf("%d tokens over %d ranks: rank %d sends rows %v, want %v", tc.length, tc.cp, cp, got, want)
			}
		}
	}
	for _, cp := range []int{2, 3, 5} {
		for _, pages := range [][2]uint32{{4, 4}, {4, 16}, {8, 3}} {
			for _, length := range []uint64{1, 4, 5, 12, 13, 31, 40, 41} {
				trip{prefill: mlaOf(1, pages[0]).withSplit(cp, PageRanges), decode: mlaOf(2, pages[1]), prefix: length / 3, length: length, ends: []uint64{9, 30}}.arrives(t)
				trip{prefill: windowOf(1, pages[0], 11).withSplit(cp, PageRanges), decode: windowOf(1, pages[1], 11).withSplit(2, PageRanges), length: length}.arrives(t)
			}
		}
	}
}

// With n ranks, row r goes to rank (r mod n). That rank stores the row at index r / n.
func TestInterleavedRowsGoToTheirRank(t *testing.T) {
	for _, sizes := range [][2]int{{1, 2}, {1, 3}, {2, 2}, {2, 3}, {4, 2}, {3, 1}} {
		for _, pages := range [][2]uint32{{4, 4}, {2, 8}, {16, 3}} {
			for _, length := range []uint64{1, 2, 7, 8, 9, 24, 37} {
				for _, prefix := range []uint64{0, 1, length / 2} {
					trip{prefill: mlaOf(2, pages[0]).withSplit(sizes[0], Interleaved), decode: mlaOf(1, pages[1]).withSplit(sizes[1], Interleaved), prefix: prefix, length: length, ends: []uint64{5, 16}}.arrives(t)
				}
			}
		}
	}
	for _, length := range []uint64{5, 16, 29} {
		trip{prefill: mlaOf(1, 4).withSplit(3, PageRanges), decode: mlaOf(1, 4).withSplit(2, Interleaved), prefix: 2, length: length, ends: []uint64{11}}.arrives(t)
		trip{prefill: windowOf(1, 4, 9), decode: windowOf(1, 4, 9).withSplit(2, Interleaved), length: length}.arrives(t)
	}
}
