package kv

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
)

// Deployment is a user's description of how a model is served. It determines what every rank
// holds, and where.
type Deployment struct {
	Model      Model
	TP, PP, DP int // at least 1
	CP         int // 0 means 1
	// Split specifies how tokens are divided among the CP ranks. Prefill uses Copies or PageRanges,
	// except in vLLM, which uses Interleaved. Decode context parallelism uses Interleaved.
	Split Split
	// DPAttention means that the DP ranks share the TP ranks, as in DP attention. The field TP is
	// then the total, and each DP rank gets TP/DP TP ranks. Otherwise TP counts the TP ranks of one
	// DP rank.
	DPAttention bool
	// StateOverCP means that the heads of Slot components are also divided among the CP ranks,
	// instead of being replicated on each CP rank. Rank (tp, cp) holds part tp*CP + cp. Engines use
	// this layout with decode context parallelism, where their TP size includes the CP ranks.
	StateOverCP  bool
	PPLayers     []int  // layer count of each stage; if empty, the split is as even as possible and earlier stages take the remainder
	PageTokens   uint32 // at least 1
	PageAlign    uint64 // a paged tensor's page stride is rounded up to a multiple of this many bytes; 0 or 1 means no padding
	Layout       Layout
	Slots        uint32 // slots per rank, if the model has Slot components; 0 means max(1, MetaRows)
	MetaRows     uint32 // metadata rows per rank; may be 0
	MetaRowBytes uint64 // size of one metadata row

	// Assumed lists, for display, the settings that were left at their defaults.
	Assumed []string
}

// cp returns the CP size, at least 1.
func (d *Deployment) cp() int { return max(1, d.CP) }

// attentionTP returns the TP size within a DP rank.
func (d *Deployment) attentionTP() int {
	if d.DPAttention {
		return d.TP / d.DP
	}
	return d.TP
}

// partOf returns the number of parts into which the heads of a component are divided, and the index
// of the part that rank r holds.
func (d *Deployment) partOf(c *Component, r Rank) (parts, part int) {
	if d.StateOverCP && c.Kind == Slot {
		return d.attentionTP() * d.cp(), r.TP*d.cp() + r.CP
	}
	return d.attentionTP(), r.TP
}

// Malformed returns up to 64 structural errors of the deployment, such as a number below 1, PPLayers
// that disagree with the number of stages or layers, or a duplicate component. Each Reason.Field
// names the field in the deployment file.
func (d *Deployment) Malformed() []Reason {
	v := &validator{i: &Instance{Model: d.Model}}
	below := func(field string, n int) {
		if n < 1 {
			v.refuse(field, "", strconv.Itoa(n), "%s is %d, want at least 1", field, n)
		}
	}
	below("parallel.tp", d.TP)
	below("parallel.pp", d.PP)
	below("parallel.dp", d.DP)
	if d.CP < 0 {
		below("parallel.cp", d.CP)
	}
	if !d.Split.Known() {
		v.refuse("parallel.cp_split", "", d.Split.String(), "cp_split is %v, want %s", d.Split, splitNames)
	}
	if d.DPAttention && d.TP > 0 && d.DP > 0 && d.TP%d.DP > 0 {
		v.refuse("parallel.dp", "", strconv.Itoa(d.DP), "dp attention: tp %d does not divide over dp %d: use a dp that divides tp", d.TP, d.DP)
	}
	below("page_tokens", int(d.PageTokens))
	if _, err := d.Layout.axes(); err != nil {
		v.refuse("layout", "", string(d.Layout), "%v", err)
	}
	if d.PageAlign > maxRegion {
		v.refuse("page_align", "", strconv.FormatUint(d.PageAlign, 10), "page_align is %d bytes, want at most %d", d.PageAlign, uint64(maxRegion))
	}
	v.model()
	if len(d.Model.Components) > maxComponents {
		return sortReasons(v.reasons) // too many components: already reported, so skip the per-component checks
	}
	v.tensors(d.Layout)
	layers := d.layers()
	if len(v.reasons) > 0 {
		return sortReasons(v.reasons)
	}
	if d.PP > len(layers) {
		v.refuse("parallel.pp", "", strconv.Itoa(d.PP), "pp is %d stages, want at most the %d layers of the model", d.PP, len(layers))
	}
	if len(d.PPLayers) > 0 {
		d.stages(v, len(layers))
	}
	return sortReasons(v.reasons)
}

// stages checks pp_layers against the number of stages and layers.
func (d *Deployment) stages(v *validator, layers int) {
	if len(d.PPLayers) != d.PP {
		v.refuse("pp_layers", "", strconv.Itoa(len(d.PPLayers)), "pp_layers has %d entries, want %d (pp)", len(d.PPLayers), d.PP)
	}
	sum, sound := uint64(0), true
	for n, l := range d.PPLayers {
		if l < 1 {
			sound = false
			v.refuse("pp_layers", "", strconv.Itoa(l), "pp_layers: stage %d has %d layers, want at least 1", n, l)
			continue
		}
		sum += min(uint64(l), 1<<32) // no file has enough entries to overflow
	}
	if sound && sum != uint64(layers) {
		v.refuse("pp_layers", "", strconv.FormatUint(sum, 10), "pp_layers sum to %d layers, want the %d of the model", sum, layers)
	}
}

// layers returns the layers that are divided among the stages, in ascending order. These are the
// required components' layers. If the required components have no layers, the optional components'
// layers are used. Any other layers, such as draft layers, belong to the last stage.
func (d *Deployment) layers() []int {
	for _, optional := range []bool{false, true} {
		var all []int
		for _, c := range d.Model.Components {
			if c.Optional == optional {
				all = append(all, c.Layers...)
			}
		}
		if len(all) > 0 {
			slices.Sort(all)
			return slices.Compact(all)
		}
	}
	return nil
}

// tensors rejects components that name the same tensor but cannot share that tensor. The argument
// `layout` is the default for components without a Layout.
func (v *validator) tensors(layout Layout) {
	first := make(map[string]*Component)
	for n := range v.i.Model.Components {
		c := &v.i.Model.Components[n]
		if c.Tensor == "" {
			continue
		}
		o := first[c.Tensor]
		if o == nil {
			first[c.Tensor] = c
			continue
		}
		if c.Kind != o.Kind || c.Group != o.Group || c.Window != o.Window || c.rowTokens() != o.rowTokens() || c.slotRows() != o.slotRows() ||
			c.Layout != o.Layout || c.PageAlign != o.PageAlign || !slices.Equal(c.Layers, o.Layers) {
			v.refuse("tensor", c.Name, c.Tensor,
				"%s and %s are both in tensor %q: want the same kind, layers, group, window, row_tokens, slot_rows, layout and page_align", o.Name, c.Name, c.Tensor)
		}
		if l := cmp.Or(c.Layout, layout); c.Heads != o.Heads && l.partsInHeads() {
			v.refuse("layout", c.Name, string(l), "%s has %d heads and %s %d, both in tensor %q with part inside of head (%s): want equal head counts, or a layout that lists part before head",
				o.Name, o.Heads, c.Name, c.Heads, c.Tensor, l)
		}
	}
	for n := range v.i.Model.Components {
		c := &v.i.Model.Components[n]
		if c.Layout != "" {
			if _, err := c.Layout.axes(); err != nil {
				v.refuse("layout", c.Name, string(c.Layout), "component %q: %v", c.Name, err)
			}
		}
		if c.PageAlign > maxRegion {
			v.refuse("page_align", c.Name, strconv.FormatUint(c.PageAlign, 10), "component %q: page_align is %d bytes, want at most %d", c.Name, c.PageAlign, uint64(maxRegion))
		}
	}
}

// SplitLayers returns the number of layers in each of pp stages. The split is as even as
// possible, and the earlier stages take the remainder. pp is at least 1.
func SplitLayers(layers, pp int) []int {
	out := make([]int, pp)
	for n := range out {
		lo, hi := share(layers, pp, n)
		out[n] = hi - lo
	}
	return out
}

// share divides `total` into the given number of parts and returns part n as [lo, hi). The split is
// as even as possible, and the earlier parts take the remainder. Pages are divided among CP ranks in
// the same way.
func share[T int | uint64](total, parts, n T) (lo, hi T) {
	each, rest := total/parts, total%parts
	lo = n*each + min(n, rest)
	hi = lo + each
	if n < rest {
		hi++
	}
	return lo, hi
}

// HeadsOf returns the heads that the given rank holds, out of tp ranks. If tp divides the head
// count, each rank holds an equal share. If the head count divides tp, adjacent ranks hold the same
// single head. Otherwise the heads cannot be distributed, and HeadsOf returns false.
func HeadsOf(heads, tp, rank int) (HeadRange, bool) {
	switch {
	case heads < 1 || tp < 1:
		return HeadRange{}, false
	case heads%tp == 0:
		return HeadRange{rank * (heads / tp), (rank + 1) * (heads / tp)}, true
	case tp%heads == 0:
		h := rank / (tp / heads)
		return HeadRange{h, h + 1}, true
	}
	return HeadRange{}, false
}

// dividesOver reports whether HeadsOf can distribute the heads over tp ranks.
func dividesOver(heads, tp int) bool {
	_, ok := HeadsOf(heads, tp, 0)
	return ok
}

// Instance returns the deployed instance, with the given number of pages in each paged tensor, or
// reasons why the deployment cannot work. Some faults prevent further checks, so the reasons may be
// incomplete. Each rank has one region, which holds the rank's tensors one after another, in the
// order of the model's components, then the metadata rows.
func (d *Deployment) Instance(pages uint32) (*Instance, []Reason) {
	if rs := d.Malformed(); len(rs) > 0 {
		return nil, rs
	}
	v := &validator{}
	for _, c := range d.Model.Components {
		if parts, _ := d.partOf(&c, Rank{}); !dividesOver(c.Heads, parts) {
			v.refuse("heads", c.Name, fmt.Sprintf("%d heads, tp %d", c.Heads, parts),
				"%s has %d heads, which cannot be divided by tp %d: use a tp that divides %d or a multiple of %d", c.Name, c.Heads, parts, c.Heads, c.Heads)
		}
	}
	if n := mulCapped(mulCapped(uint64(d.attentionTP()), uint64(d.PP)), mulCapped(uint64(d.DP), uint64(d.cp()))); n > maxEngines {
		v.refuse("parallel", "", strconv.FormatUint(n, 10), "tp %d x pp %d x dp %d x cp %d are more than %d engines", d.attentionTP(), d.PP, d.DP, d.cp(), maxEngines)
	}
	tensors := uint64(0)
	for _, c := range d.Model.Components {
		tensors += uint64(len(c.Layers)) * uint64(min(d.attentionTP(), maxEngines)) * uint64(min(d.DP, maxEngines)) * uint64(min(d.cp(), maxEngines))
	}
	if tensors > maxTensors {
		v.refuse("parallel", "", strconv.FormatUint(tensors, 10), "the engines would hold %d tensors (layers of a component) together, want at most %d", tensors, maxTensors)
	}
	if len(v.reasons) > 0 {
		return nil, sortReasons(v.reasons)
	}
	i := &Instance{Model: d.Model, DP: d.DP, PP: d.PP, CP: d.cp(), TP: d.attentionTP(), Split: d.Split}
	layers, cuts := d.layers(), d.PPLayers
	if len(cuts) == 0 {
		cuts = SplitLayers(len(layers), d.PP)
	}
	for dp := range d.DP {
		lo := 0
		for pp, n := range cuts {
			stage := layers[lo : lo+n]
			lo += n
			for cp := range i.CP {
				for tp := range i.TP {
					i.Engines = append(i.Engines, d.engine(Rank{DP: dp, PP: pp, CP: cp, TP: tp}, layers, stage, pages))
				}
			}
		}
	}
	for n := range i.Engines {
		if e := &i.Engines[n]; e.RegionBytes[0] > maxRegion {
			v.refuse("pages", "", strconv.FormatUint(uint64(pages), 10), "%d pages of every tensor of rank %v are more than %d bytes: use fewer", pages, e.Rank, uint64(maxRegion))
			return nil, v.reasons
		}
	}
	if rs := i.Validate(); len(rs) > 0 {
		return nil, rs
	}
	return i, nil
}

// MatchDeployments builds both instances, with the given number of pages per tensor, and matches the
// instances. The Fit lists reasons why either deployment is invalid or the two deployments are
// incompatible. The list may be incomplete: see Deployment.Instance and Match.
func MatchDeployments(prefill, decode *Deployment, prefillPages, decodePages uint32) *Fit {
	p, whyP := prefill.Instance(prefillPages)
	d, whyD := decode.Instance(decodePages)
	if len(whyP) == 0 && len(whyD) == 0 {
		return Match(p, d)
	}
	f := &Fit{prefill: &Instance{Model: prefill.Model}, decode: &Instance{Model: decode.Model}}
	for _, r := range whyP {
		f.reasons = append(f.reasons, r.At(Prefill))
	}
	for _, r := range whyD {
		f.reasons = append(f.reasons, r.At(Decode))
	}
	f.compareModels()
	f.reasons = sortReasons(f.reasons)
	return f
}

// engine lays out one rank. `main` lists the layers of all stages, and `stage` lists the layers of
// the rank's stage. Sizes that overflow 64 bits are capped, so that validation rejects them.
func (d *Deployment) engine(r Rank, main, stage []int, pages uint32) Engine {
	e := Engine{Rank: r}
	at := uint64(0)
	for n := range d.Model.Components {
		c := &d.Model.Components[n]
		if c.Tensor != "" && slices.ContainsFunc(d.Model.Components[:n], func(o Component) bool { return o.Tensor == c.Tensor }) {
			continue // already laid out with the first component of its tensor
		}
		layers := c.layersOf(main, stage, r.PP == d.PP-1)
		if len(layers) == 0 {
			continue
		}
		t := tensor{}
		for k := n; k < len(d.Model.Components); k++ {
			if o := &d.Model.Components[k]; k == n || c.Tensor != "" && o.Tensor == c.Tensor {
				t.components, t.shards = append(t.components, o), append(t.shards, d.shard(o, r))
			}
		}
		axes, _ := cmp.Or(c.Layout, d.Layout).axes() // Malformed has rejected invalid layouts
		if c.Kind == Slot {
			at = t.layOut(axes, layers, d.slots(), cmp.Or(c.PageAlign, 1), at)
		} else {
			at = t.layOut(axes, layers, pages, cmp.Or(c.PageAlign, d.PageAlign), at)
		}
		e.Shards = append(e.Shards, t.shards...)
	}
	if d.MetaRows > 0 {
		e.Meta = MetaRows{Offset: at, RowBytes: d.MetaRowBytes, Rows: d.MetaRows}
		at = addCapped(at, mulCapped(d.MetaRowBytes, uint64(d.MetaRows)))
	}
	e.RegionBytes = []uint64{at}
	return e
}

// layersOf returns the component's layers that belong to a stage. The last stage also gets the
// layers that are not in the list `main`. For the other stages, layersOf scans only the list
// `stage`. Scanning all layers could take quadratic time: there may be as many stages as layers.
func (c *Component) layersOf(main, stage []int, last bool) (layers []int) {
	if !last {
		for _, l := range stage {
			if _, has := slices.BinarySearch(c.Layers, l); has {
				layers = append(layers, l)
			}
		}
		return layers
	}
	for _, l := range c.Layers {
		_, here := slices.BinarySearch(stage, l)
		if _, staged := slices.BinarySearch(main, l); here || !staged {
			layers = append(layers, l)
		}
	}
	return layers
}

// slots returns the number of slots per rank.
func (d *Deployment) slots() uint32 {
	if d.Slots > 0 {
		return d.Slots
	}
	return max(1, d.MetaRows)
}

// shard returns a rank's shard of a component, without layers and strides.
func (d *Deployment) shard(c *Component, r Rank) Shard {
	parts, part := d.partOf(c, r)
	heads, _ := HeadsOf(c.Heads, parts, part)
	s := Shard{Component: c.Name, Heads: heads}
	if c.Kind == Paged {
		s.PageTokens = d.PageTokens
	}
	return s
}

// mulCapped and addCapped return the product and the sum, capped at 2^64-1.
func mulCapped(a, b uint64) uint64 {
	if hi, lo := bits.Mul64(a, b); hi == 0 {
		return lo
	}
	return 1<<64 - 1
}

func addCapped(a, b uint64) uint64 {
	if sum, carry := bits.Add64(a, b, 0); carry == 0 {
		return sum
	}
	return 1<<64 - 1
}
