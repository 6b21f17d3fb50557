package kv

import (
	"fmt"
	"slices"
	"strings"

	"pgregory.net/rapid"
)

// drawModel generates a model with keys and values or with latents, plus random other components.
func drawModel(t *rapid.T) Model {
	all := seq(0, rapid.IntRange(1, 6).Draw(t, "layers"))
	m := Model{ID: "m", Revision: "1"}
	heads := rapid.SampledFrom([]int{1, 2, 3, 4, 6, 8}).Draw(t, "heads")
	some := func(name string) []int {
		out := []int{all[0]}
		for _, l := range all[1:] {
			if rapid.Bool().Draw(t, name+" on a layer") {
				out = append(out, l)
			}
		}
		return out
	}
	add := func(c Component) {
		c.DType = UINT8
		c.HeadBytes = uint64(rapid.IntRange(1, 5).Draw(t, c.Name+" head bytes"))
		m.Components = append(m.Components, c)
	}
	has := func(what string) bool { return rapid.IntRange(0, 3).Draw(t, what) == 0 }
	if rapid.Bool().Draw(t, "latent") {
		add(Component{Name: "latent", Kind: Paged, Layers: all, Heads: 1})
		if has("index") {
			add(Component{Name: "index", Kind: Paged, Layers: some("index"), Heads: 1})
		}
	} else {
		add(Component{Name: "k", Kind: Paged, Layers: all, Heads: heads})
		add(Component{Name: "v", Kind: Paged, Layers: all, Heads: heads, Tensor: m.Components[0].Tensor})
		if has("k and v in one tensor") {
			m.Components[0].Tensor, m.Components[1].Tensor = "kv", "kv"
		}
	}
	if has("windows") {
		window := uint64(rapid.IntRange(1, 60).Draw(t, "window"))
		layers, chunked := some("swa"), has("chunks")
		for _, name := range []string{"swa.k", "swa.v"} {
			add(Component{Name: name, Kind: Paged, Layers: layers, Heads: 2 * heads, Window: window, Chunked: chunked})
		}
		if has("another window") {
			add(Component{Name: "local", Kind: Paged, Layers: some("local"), Heads: heads, Window: window + 7})
		}
	}
	if has("compressed rows") {
		for _, q := range []uint32{4, 8}[rapid.IntRange(0, 1).Draw(t, "first ratio"):] {
			layers := some("compressed")
			add(Component{Name: fmt.Sprintf("c%d", q), Kind: Paged, Layers: layers, Heads: 1, RowTokens: q})
			add(Component{Name: fmt.Sprintf("c%d.open", q), Kind: Slot, Layers: layers, Heads: 1, RowTokens: q, SlotRows: q})
		}
	}
	if has("values in groups of tokens") {
		add(Component{Name: "groups", Kind: Paged, Layers: some("groups"), Heads: heads, RowTokens: 8, OpenRow: true})
	}
	if has("whole pages in a window") {
		add(Component{Name: "pages", Kind: Paged, Layers: some("pages"), Heads: heads, RowTokens: 8, OpenRow: true,
			Window: uint64(rapid.IntRange(1, 30).Draw(t, "window of pages")), Chunked: has("chunks of pages"), Group: 9})
	}
	if has("state") {
		add(Component{Name: "ssm", Kind: Slot, Layers: some("ssm"), Heads: heads})
		rows, layers := uint32(rapid.IntRange(1, 3).Draw(t, "kernel")), some("conv")
		for n, name := range []string{"conv.q", "conv.k", "conv.v"} {
			add(Component{Name: name, Kind: Slot, Layers: layers, Heads: heads * (1 + n/2), SlotRows: rows, Tensor: "conv"})
		}
	}
	return m
}

// withDraft returns the model with or without a draft model.
func withDraft(t *rapid.T, m Model, side string) Model {
	m.Components = slices.Clone(m.Components)
	if rapid.IntRange(0, 2).Draw(t, side+" has a draft model") > 0 {
		return m
	}
	for _, name := range []string{"draft.k", "draft.v"} {
		m.Components = append(m.Components, Component{
			Name: name, Kind: Paged, Layers: []int{100}, Heads: m.Components[0].Heads, HeadBytes: 3, DType: UINT8, Optional: true})
	}
	return m
}

// unsplitSome marks random components of one side as unsplit, and gives each a group of its own.
func unsplitSome(t *rapid.T, m Model, side string) {
	for n := range m.Components {
		if c := &m.Components[n]; c.Kind == Paged && c.Tensor == "" && rapid.IntRange(0, 5).Draw(t, side+" splits "+c.Name) == 5 {
			c.Unsplit, c.Group = true, uint32(10+n)
		}
	}
}

// drawInstance generates an instance of the model, laid out by a Deployment or with arbitrary strides.
func drawInstance(t *rapid.T, m Model, side string, page uint32, tokens uint64) *Instance {
	m = withDraft(t, m, side)
	unsplitSome(t, m, side)
	var tps []int
	for tp := 1; tp <= 8; tp++ {
		if !slices.ContainsFunc(m.Components, func(c Component) bool { return !dividesOver(c.Heads, tp) }) {
			tps = append(tps, tp)
		}
	}
	layout := drawLayout(t, side)
	for n := range m.Components {
		if c := &m.Components[n]; c.Tensor == "conv" && layout.partsInHeads() {
			c.Layout = NHD // the sections have different head counts
		}
	}
	d := Deployment{
		Model: m, PageTokens: page, Layout: layout, MetaRows: 4, MetaRowBytes: rapid.SampledFrom([]uint64{24, 24, 16, 40}).Draw(t, side+" metadata bytes"), Slots: 5,
		TP: rapid.SampledFrom(tps).Draw(t, side+" tp"), DP: rapid.IntRange(1, 2).Draw(t, side+" dp"),
		CP:        rapid.SampledFrom([]int{1, 1, 1, 2, 3, 5}).Draw(t, side+" cp"),
		Split:     drawSplit(t, m, side, page),
		PageAlign: rapid.SampledFrom([]uint64{0, 0, 1, 16, 7}).Draw(t, side+" align"),
	}
	if rapid.Bool().Draw(t, side+" dp attention") {
		d.DPAttention, d.TP = true, d.TP*d.DP
	}
	d.StateOverCP = rapid.Bool().Draw(t, side+" state over cp") &&
		!slices.ContainsFunc(m.Components, func(c Component) bool { return c.Kind == Slot && !dividesOver(c.Heads, d.attentionTP()*d.CP) })
	all := d.layers()
	d.PP = rapid.IntRange(1, min(3, len(all))).Draw(t, side+" pp")
	cuts := rapid.Permutation(interior(len(all))).Draw(t, side+" cuts")[:d.PP-1]
	slices.Sort(cuts)
	last := 0
	for _, c := range append(cuts, len(all)) {
		d.PPLayers, last = append(d.PPLayers, c-last), c
	}
	pages := uint32(tokens/uint64(page)) + 4
	i, reasons := d.Instance(pages)
	if len(reasons) > 0 {
		t.Fatalf("%s: %v", side, reasons)
	}
	if rapid.Bool().Draw(t, side+" keeps the deployment's layout") {
		return i
	}
	style := drawStyle(t, side)
	for n := range i.Engines {
		style.lay(i, &i.Engines[n])
	}
	if reasons := i.Validate(); len(reasons) > 0 {
		t.Fatalf("%s: %v", side, reasons)
	}
	return i
}

// drawSplit generates a CP split. Each page holds a whole number of turns.
func drawSplit(t *rapid.T, m Model, side string, page uint32) Split {
	s := Split(rapid.IntRange(0, 2).Draw(t, side+" split"))
	if s != Interleaved {
		return s
	}
	turns := []uint32{1}
	for turn := uint32(2); !slices.ContainsFunc(m.Components, func(c Component) bool { return c.Kind == Paged && page/c.rowTokens()%turn != 0 }); turn *= 2 {
		turns = append(turns, turn)
	}
	s, _ = InTurns(rapid.SampledFrom(turns).Draw(t, side+" turn"))
	return s
}

// drawLayout generates a valid layout.
func drawLayout(t *rapid.T, side string) Layout {
	l := Layout(strings.Join(rapid.Permutation([]string{"layer", "page", "part", "row", "head"}).Draw(t, side+" order"), ","))
	if _, err := l.axes(); err != nil {
		return rapid.SampledFrom([]Layout{NHD, HND}).Draw(t, side+" layout")
	}
	return l
}

// drawPage generates a page size that holds whole rows of the model. It favours common sizes.
func drawPage(t *rapid.T, m Model, side string) uint32 {
	page := rapid.SampledFrom([]uint32{1, 2, 3, 4, 5, 7, 8, 16, 64, rapid.Uint32Range(1, 64).Draw(t, side+" any page")}).Draw(t, side+" page")
	for _, c := range m.Components {
		if c.rowTokens() > 1 {
			page = max(8, page-page%8)
		}
	}
	return page
}

func interior(n int) []int {
	out := make([]int, 0, n)
	for k := 1; k < n; k++ {
		out = append(out, k)
	}
	return out
}

// style is how an engine lays out its pages.
type style struct {
	headMajor                    bool
	headPad, tokenPad, pagePad   uint64
	gap                          uint64 // between tensors
	interleaved                  bool   // page p of all tensors side by side
	regions                      int
	metaBytes, metaRows, metaPad uint64
}

func drawStyle(t *rapid.T, side string) style {
	pad := func(name string) uint64 {
		return rapid.SampledFrom([]uint64{0, 0, 0, 1, 3}).Draw(t, side+" "+name)
	}
	return style{
		headMajor: rapid.Bool().Draw(t, side+" head major"),
		headPad:   pad("head pad"), tokenPad: pad("token pad"), pagePad: pad("page pad"), gap: pad("gap"),
		interleaved: rapid.Bool().Draw(t, side+" interleaved"),
		regions:     rapid.IntRange(1, 2).Draw(t, side+" regions"),
		metaBytes:   rapid.SampledFrom([]uint64{24, 24, 16, 40}).Draw(t, side+" metadata bytes"), metaRows: 4, metaPad: pad("meta pad"),
	}
}

// lay recomputes the strides and offsets of an engine in this style.
func (y style) lay(i *Instance, e *Engine) {
	e.RegionBytes = make([]uint64, y.regions)
	var strideOfAll uint64
	pages := uint32(0)
	for k := range e.Shards {
		s := &e.Shards[k]
		c := i.Model.component(s.Component)
		n, rows := uint64(s.Heads.High-s.Heads.Low), uint64(s.pageRows(c))
		if y.headMajor {
			s.RowStride = c.HeadBytes + y.tokenPad
			s.HeadStride = s.RowStride*rows + y.headPad
			s.PageStride = s.HeadStride*n + y.pagePad
		} else {
			s.HeadStride = c.HeadBytes + y.headPad
			s.RowStride = s.HeadStride*n + y.tokenPad
			s.PageStride = s.RowStride*rows + y.pagePad
		}
		strideOfAll += s.PageStride * uint64(len(s.Layers))
		pages = max(pages, s.fewest())
	}
	region := 0
	for n := range e.Shards {
		s := &e.Shards[n]
		own := s.PageStride
		if y.interleaved {
			s.PageStride = strideOfAll
			region = 0
		}
		for k := range s.Layers {
			t := &s.Layers[k]
			t.Region, t.Offset = uint32(region), e.RegionBytes[region]
			if y.interleaved {
				e.RegionBytes[0] += own
				continue
			}
			e.RegionBytes[region] += s.PageStride*uint64(t.Pages) + y.gap
			region = (region + 1) % y.regions
		}
	}
	if y.interleaved {
		e.RegionBytes[0] = strideOfAll * uint64(pages)
	}
	last := y.regions - 1
	e.Meta = MetaRows{Region: uint32(last), Offset: e.RegionBytes[last] + y.metaPad, RowBytes: y.metaBytes, Rows: uint32(y.metaRows)}
	e.RegionBytes[last] += y.metaPad + y.metaBytes*y.metaRows
}
