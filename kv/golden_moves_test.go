package kv

import (
	"slices"
	"testing"
)

// moved returns the source and target offset of each byte that a pair moves, sorted by target
// offset. It skips the metadata row.
func moved(t *testing.T, p *Pair, c Chunk, at *Placement) (from, to []uint64) {
	t.Helper()
	copies, err := p.Copies(c, at)
	if err != nil {
		t.Fatal(err)
	}
	var all [][2]uint64
	for i := range copies {
		if bytes := copies[i].Bytes; copies[i].Component != "" {
			copies[i].expand(func(source, target uint64) {
				for b := range bytes {
					all = append(all, [2]uint64{source + b, target + b})
				}
			})
		}
	}
	slices.SortFunc(all, func(a, b [2]uint64) int { return int(a[1]) - int(b[1]) })
	for _, v := range all {
		from, to = append(from, v[0]), append(to, v[1])
	}
	return from, to
}

// pairOf returns the pair of two ranks of two deployments, in room 0.
func pairOf(t *testing.T, prefill, decode *Deployment, writer, receiver Rank, length uint64) *Pair {
	t.Helper()
	p, err := mustMatch(t, prefill, decode).Pair(Route{}, writer, receiver, 0, length)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// Two ranks interleave tokens in pages of 4. Rows are one byte long, so an offset equals a row number.
func TestGoldenInterleavedTokens(t *testing.T) {
	row := Component{Name: "latent", Layers: []int{0}, Heads: 1, HeadBytes: 1}
	whole, turns := declared(1, 4, row), declared(1, 4, row).withSplit(2, Interleaved)
	for _, tc := range []struct {
		name           string
		rank           int
		length         uint64
		from, to       uint64 // of the chunk
		source, target PageTable
		wantFrom       []uint64
		wantTo         []uint64
	}{
		{"7 tokens, to rank 0", 0, 7, 0, 7, PageTable{Pages: []uint32{7, 9}}, PageTable{Pages: []uint32{3}}, []uint64{28, 30, 36, 38}, []uint64{12, 13, 14, 15}},
		{"7 tokens, to rank 1", 1, 7, 0, 7, PageTable{Pages: []uint32{7, 9}}, PageTable{Pages: []uint32{3}}, []uint64{29, 31, 37}, []uint64{12, 13, 14}},
		{"a chunk that starts at the third page, to rank 1", 1, 12, 8, 12, PageTable{First: 8, Pages: []uint32{4}}, PageTable{Pages: []uint32{3, 5}}, []uint64{17, 19}, []uint64{20, 21}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := pairOf(t, whole, turns, Rank{}, Rank{CP: tc.rank}, tc.length)
			at := AllTokens(tc.target, 0)
			from, to := moved(t, p, Chunk{From: tc.from, To: tc.to, Source: AllTokens(tc.source, 0)}, &at)
			if !slices.Equal(from, tc.wantFrom) || !slices.Equal(to, tc.wantTo) {
				t.Errorf("rows %v go to %v, want %v to %v", from, to, tc.wantFrom, tc.wantTo)
			}
		})
	}
}

// Each expected triple is the source offset, target offset and length of a section, in bytes.
func TestGoldenConvolutionSections(t *testing.T) {
	conv := func(tp int) *Deployment {
		var cs []Component
		for n, channels := range []int{4, 4, 8} {
			cs = append(cs, Component{Name: "conv." + []string{"q", "k", "v"}[n], Kind: Slot, Layers: []int{0}, Heads: channels, HeadBytes: 1, Tensor: "conv"})
		}
		return declared(tp, 4, cs...)
	}
	rows := declared(1, 4, Component{Name: "conv", Kind: Slot, Layers: []int{0}, Heads: 16, HeadBytes: 2, SlotRows: 3})
	half := rows.with(func(d *Deployment) { d.TP = 2 })
	for _, tc := range []struct {
		name            string
		prefill, decode *Deployment
		writer, reader  int
		want            [][3]uint64
	}{
		{"scatter 1 to 2, first", conv(1), conv(2), 0, 0, [][3]uint64{{0, 0, 2}, {4, 2, 2}, {8, 4, 4}}},
		{"scatter 1 to 2, second", conv(1), conv(2), 0, 1, [][3]uint64{{2, 0, 2}, {6, 2, 2}, {12, 4, 4}}},
		{"gather 2 to 1, first", conv(2), conv(1), 0, 0, [][3]uint64{{0, 0, 2}, {2, 4, 2}, {4, 8, 4}}},
		{"gather 2 to 1, second", conv(2), conv(1), 1, 0, [][3]uint64{{0, 2, 2}, {2, 6, 2}, {4, 12, 4}}},
		{"three rows of 32 bytes, second half", rows, half, 0, 1, [][3]uint64{{16, 0, 16}, {48, 16, 16}, {80, 32, 16}}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := pairOf(t, tc.prefill, tc.decode, Rank{TP: tc.writer}, Rank{TP: tc.reader}, 5)
			copies, err := p.Copies(Chunk{To: 5, Last: true}, &Placement{})
			if err != nil {
				t.Fatal(err)
			}
			var got [][3]uint64
			for i := range copies {
				bytes := copies[i].Bytes
				copies[i].expand(func(source, target uint64) { got = append(got, [3]uint64{source, target, bytes}) })
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("source, target, bytes are %v, want %v", got, tc.want)
			}
		})
	}
}

// The state of a 128-token group is sent unless the length is a multiple of 128. It is read from the slot
// that the engine names. An engine may give each request one slot, or a ring of slots that the request's
// groups use in turn.
func TestGoldenOpenGroupState(t *testing.T) {
	d := declared(1, 128, Component{Name: "c128.open", Kind: Slot, Layers: []int{0}, Heads: 1, HeadBytes: 1, RowTokens: 128})
	i, reasons := d.with(func(d *Deployment) { d.Slots = 32 }).Instance(4)
	if len(reasons) > 0 {
		t.Fatal(reasons)
	}
	const ring, slot = 256, 7
	for _, tc := range []struct {
		length uint64
		want   []uint64 // the place in the ring
	}{{128, nil}, {129, []uint64{15}}, {256, nil}, {257, []uint64{14}}, {385, []uint64{15}}} {
		p, err := Match(i, i).Pair(Route{}, Rank{}, Rank{}, 0, tc.length)
		if err != nil {
			t.Fatal(err)
		}
		place := uint32(slot*(ring/128) + (tc.length-1)%ring/128)
		for _, source := range []uint32{place, slot} {
			from, to := moved(t, p, Chunk{To: tc.length, Last: true, Source: Placement{Slot: source}}, &Placement{Slot: 3})
			want, at := slices.Clone(tc.want), []uint64(nil)
			if len(want) > 0 {
				at = []uint64{3}
			}
			if len(want) > 0 && source == slot {
				want[0] = slot
			}
			if !slices.Equal(from, want) || !slices.Equal(to, at) {
				t.Errorf("%d tokens, state in slot %d: %v goes to %v, want %v to %v", tc.length, source, from, to, want, at)
			}
		}
	}
}

// Decode holds layers 3, 7 and 11, so the keys and values of layer 7 go to its second and fifth tensor.
func TestGoldenLayersArePairedByNumber(t *testing.T) {
	cs := gqaOn([]int{3, 7, 11}, 1)
	p := pairOf(t, declared(1, 4, cs...).with(func(d *Deployment) { d.PP = 3 }), declared(1, 4, cs...), Rank{PP: 1}, Rank{}, 4)
	at := AllTokens(PageTable{Pages: []uint32{0}}, 0)
	copies, err := p.Copies(Chunk{To: 4, Source: at}, &at)
	if err != nil {
		t.Fatal(err)
	}
	const tensor = 16 * 4 * 8 // pages x tokens per page x bytes per row
	var got [][2]uint64
	for _, c := range copies {
		got = append(got, [2]uint64{c.Source.Offset / tensor, c.Target.Offset / tensor})
	}
	if want := [][2]uint64{{0, 1}, {1, 4}}; !slices.Equal(got, want) {
		t.Errorf("tensors are paired as %v, want %v", got, want)
	}
}
