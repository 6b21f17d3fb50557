package kv

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// geometry is a test case based on a real model or deployment. Head counts, layer ratios and windows are
// real; layer counts and row sizes are scaled down.
type geometry struct {
	name            string
	prefill, decode *Deployment
	prefix, length  uint64
	want            []string // what writers send to the first and to the last receiver
	bytes           uint64   // to all receivers of a DP rank together
	refused         string   // if set, the expected reason for incompatibility
}

// served returns a deployment of the components. Unset fields default to 1, pages of 16 tokens
// and NHD.
func served(d Deployment, cs ...Component) *Deployment {
	of := *declared(max(1, d.TP), 16, cs...)
	of.DP, of.PP, of.PPLayers, of.DPAttention = max(1, d.DP), max(1, d.PP, len(d.PPLayers)), d.PPLayers, d.DPAttention
	of.CP, of.Split, of.PageAlign = d.CP, d.Split, d.PageAlign
	if d.PageTokens > 0 {
		of.PageTokens = d.PageTokens
	}
	if d.Layout != "" {
		of.Layout = d.Layout
	}
	return &of
}

// gqa returns keys and values of the first layers; a head of 128 elements is scaled down to 8 bytes.
func gqa(layers, heads int) []Component {
	return []Component{
		{Name: "k", Layers: seq(0, layers), Heads: heads, HeadBytes: 8},
		{Name: "v", Layers: seq(0, layers), Heads: heads, HeadBytes: 8},
	}
}

// gqaOn returns keys and values, like gqa, for the given layers.
func gqaOn(layers []int, heads int) []Component {
	cs := gqa(1, heads)
	cs[0].Layers, cs[1].Layers = layers, layers
	return cs
}

// mla returns latents for the first layers, and an index for the listed layers. 18 bytes stand for 512 + 64
// elements.
func mla(layers int, index ...int) []Component {
	cs := []Component{{Name: "latent", Layers: seq(0, layers), Heads: 1, HeadBytes: 18}}
	if len(index) > 0 {
		cs = append(cs, Component{Name: "index", Layers: index, Heads: 1, HeadBytes: 4})
	}
	return cs
}

// draft appends an optional draft layer to the components.
func draft(cs []Component) []Component {
	return append(slices.Clone(cs), Component{Name: "draft", Layers: []int{100}, Heads: 1, HeadBytes: 18, Optional: true})
}

// recurrent returns the state of a hybrid model: an ssm component and a three-row convolution. ssm and
// sections are head counts.
func recurrent(layers []int, ssm int, sections ...int) []Component {
	cs := []Component{{Name: "ssm", Kind: Slot, Layers: layers, Heads: ssm, HeadBytes: 16}}
	for n, heads := range sections {
		cs = append(cs, Component{Name: "conv." + []string{"a", "b", "c"}[n], Kind: Slot, Layers: layers, Heads: heads, HeadBytes: 2, SlotRows: 3, Tensor: "conv"})
	}
	return cs
}

// kimiK3 returns 32 layers. Every fourth has a latent, and the others have state.
func kimiK3() []Component {
	var full, linear []int
	for l := range 32 {
		if l%4 == 3 {
			full = append(full, l)
		} else {
			linear = append(linear, l)
		}
	}
	return append([]Component{{Name: "latent", Layers: full, Heads: 1, HeadBytes: 18}}, recurrent(linear, 96, 96, 96, 96)...)
}

// swa returns keys and values that keep a window.
func swa(window uint64, layers []int, heads int, k, v uint64) []Component {
	return []Component{
		{Name: "swa.k", Layers: layers, Heads: heads, HeadBytes: k, Window: window},
		{Name: "swa.v", Layers: layers, Heads: heads, HeadBytes: v, Window: window},
	}
}

// deepseekV4 returns a window, rows of 4 and of 128 tokens, and the state of the groups that are
// open.
func deepseekV4() []Component {
	return []Component{
		{Name: "swa", Layers: seq(0, 4), Heads: 1, HeadBytes: 5, Window: 128},
		{Name: "c4", Layers: []int{2}, Heads: 1, HeadBytes: 5, RowTokens: 4},
		{Name: "c4.index", Layers: []int{2}, Heads: 1, HeadBytes: 1, RowTokens: 4},
		{Name: "c128", Layers: []int{3}, Heads: 1, HeadBytes: 5, RowTokens: 128},
		{Name: "c4.open", Kind: Slot, Layers: []int{2}, Heads: 1, HeadBytes: 8, RowTokens: 4, SlotRows: 4},
		{Name: "c128.open", Kind: Slot, Layers: []int{3}, Heads: 1, HeadBytes: 8, RowTokens: 128, SlotRows: 128},
	}
}

// gptOss returns two full-attention layers and two windowed layers.
func gptOss() []Component { return append(gqa(2, 8), swa(128, []int{2, 3}, 8, 4, 4)...) }

// mimoV2 returns keys and values of different sizes. The windowed layers have more heads.
func mimoV2() []Component {
	return append([]Component{
		{Name: "k", Layers: []int{0}, Heads: 4, HeadBytes: 12}, {Name: "v", Layers: []int{0}, Heads: 4, HeadBytes: 8},
	}, swa(128, seq(1, 5), 8, 12, 8)...)
}

// gemma4 returns a few large heads for full attention, and many small heads for a window.
func gemma4() []Component {
	return append([]Component{
		{Name: "k", Layers: []int{5}, Heads: 4, HeadBytes: 32}, {Name: "v", Layers: []int{5}, Heads: 4, HeadBytes: 32},
	}, swa(1024, seq(0, 5), 16, 16, 16)...)
}

func qwen35() []Component {
	return append(gqaOn([]int{3}, 2), recurrent([]int{0, 1, 2}, 64, 16, 16, 64)...)
}

func nemotron3() []Component {
	return append(gqaOn([]int{5}, 2), recurrent(seq(0, 5), 128, 128, 8, 8)...)
}

func falconH1() []Component { return append(gqa(2, 2), recurrent(seq(0, 2), 24)...) }

// minimaxM3 returns keys and values, and a single-head index on most layers.
func minimaxM3() []Component { return append(gqa(4, 4), mla(4, 1, 2, 3)[1]) }

// rankName formats a rank, omitting the dimensions of size 1.
func rankName(i *Instance, r Rank) string {
	var out []string
	for _, d := range []struct {
		name    string
		n, size int
	}{{"dp", r.DP, i.DP}, {"pp", r.PP, i.PP}, {"cp", r.CP, i.CP}, {"tp", r.TP, i.TP}} {
		if d.size > 1 {
			out = append(out, fmt.Sprint(d.name, d.n))
		}
	}
	if len(out) == 0 {
		return "one"
	}
	return strings.Join(out, " ")
}

// sends describes the pair's boxes. Components with the same layers, heads and rows share a line.
func (p *Pair) sends() []string {
	var names [][]string
	var parts []string
	for _, b := range p.Boxes {
		rows := fmt.Sprintf("rows %d-%d", b.Start, b.Start+(b.Rows-1)*b.Step)
		if b.Step > 1 && b.Rows > 1 {
			rows += fmt.Sprintf(" by %d", b.Step)
		}
		part := fmt.Sprintf("layers %s heads %s %s", FormatLayers(b.Layers), b.Heads, rows)
		at := slices.Index(parts, part)
		if at < 0 {
			at = len(parts)
			parts, names = append(parts, part), append(names, nil)
		}
		names[at] = append(names[at], b.Component)
	}
	for n := range parts {
		parts[n] = strings.Join(names[n], "+") + " " + parts[n]
	}
	return parts
}

// sent computes the values to compare with geometry.want and geometry.bytes. The lines read "writer >
// receiver: boxes". Only the first and the last receiver get lines. Each receiver's lines cover its first two
// writers and its last writer.
func sent(t *testing.T, f *Fit, prefix, length uint64) (lines []string, bytes uint64) {
	t.Helper()
	receivers := f.Receivers(Route{})
	for n, r := range receivers {
		writers := f.Writers(Route{}, r, prefix, length)
		for k, w := range writers {
			p, err := f.Pair(Route{}, w, r, prefix, length)
			if err != nil {
				t.Fatal(err)
			}
			for _, b := range p.Boxes {
				bytes += uint64(len(b.Layers)) * uint64(b.Heads.High-b.Heads.Low) * b.RowBytes * b.Rows
			}
			if (n == 0 || n == len(receivers)-1) && (k < 2 || k == len(writers)-1) {
				for _, line := range p.sends() {
					lines = append(lines, rankName(f.prefill, w)+" > "+rankName(f.decode, r)+": "+line)
				}
			}
		}
	}
	return lines, bytes
}

// Each geometry transfers exactly the expected bytes, or is rejected with the expected reason.
func TestRealGeometriesTransferTheExpectedBytes(t *testing.T) {
	for _, g := range geometries() {
		t.Run(g.name, func(t *testing.T) {
			f := MatchDeployments(g.prefill, g.decode, 64, 64)
			if g.refused != "" {
				if !slices.ContainsFunc(f.Reasons(), func(r Reason) bool { return r.Text == g.refused }) {
					t.Errorf("reasons are %q, want %q", f.Reasons(), g.refused)
				}
				return
			}
			if !f.Compatible() {
				t.Fatalf("reasons are %q, want none", f.Reasons())
			}
			lines, bytes := sent(t, f, g.prefix, g.length)
			if !slices.Equal(lines, g.want) || bytes != g.bytes {
				t.Errorf("%d bytes, want %d\n got %s\nwant %s", bytes, g.bytes, strings.Join(lines, "\n     "), strings.Join(g.want, "\n     "))
			}
			trip{prefill: g.prefill, decode: g.decode, prefix: g.prefix, length: g.length, ends: []uint64{g.length / 3, g.length / 2}}.arrives(t)
		})
	}
}

// Ranks that interleave the rows of a latent may divide the state by heads, as kimi-k3 does at tp 4 dcp 4.
// The test sets the shards' head ranges directly.
func TestDCPRanksMayShareHeadsOfState(t *testing.T) {
	d := laidOut(t, served(Deployment{CP: 4, Split: Interleaved}, kimiK3()...), 50)
	for n := range d.Engines {
		e := &d.Engines[n]
		for k := range e.Shards {
			if s := &e.Shards[k]; s.PageTokens == 0 {
				s.Heads, _ = HeadsOf(96, 4, e.Rank.CP)
			}
		}
	}
	p := laidOut(t, served(Deployment{PP: 16}, kimiK3()...), 50)
	_, bytes := sent(t, Match(p, d), 0, 50)
	if want := uint64(8*18*50 + 24*96*(16+3*3*2)); bytes != want {
		t.Errorf("%d bytes are sent, want each once: %d", bytes, want)
	}
	arrivesBetween(t, trip{length: 50, ends: []uint64{16}}, p, d)
	// The reverse direction works too.
	arrivesBetween(t, trip{length: 50, ends: []uint64{16}}, d, p)
}
