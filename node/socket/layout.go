package socket

import (
	"fmt"

	"kvferry/kv"
	"kvferry/node/socket/api"
)

// instance builds the instance with this rank's shards, and validates it with package kv.
func (r *refusal) instance(a *api.Attach) *kv.Instance {
	split := kv.Copies
	if name := a.GetCpSplit(); name != "" {
		var err error
		if split, err = kv.ParseSplit(name); err != nil {
			r.add("cp_split", name, "copies, pages, tokens or tokens/N, where N is a power of two", "")
		}
	}
	size := rank(a.GetSize())
	engine := kv.Engine{Rank: rank(a.GetRank()), RegionBytes: a.GetRegions()}
	out := &kv.Instance{
		Model: kv.Model{ID: a.GetModel().GetId(), Revision: a.GetModel().GetRevision()},
		DP:    size.DP, PP: size.PP, CP: size.CP, TP: size.TP,
		Split: split,
	}
	if !r.counts(a) {
		return nil
	}
	for _, c := range a.GetModel().GetComponents() {
		out.Model.Components = append(out.Model.Components, r.component(c))
	}
	for _, t := range a.GetModel().GetTraits() { // see pairing.FitTraits for their limits
		out.Model.Traits = append(out.Model.Traits, kv.Trait{Group: t.GetGroup(), Name: t.GetName(), Given: t.GetGiven(), Used: t.GetUsed()})
	}
	for _, t := range a.GetTensors() {
		engine.Shards = append(engine.Shards, shard(t))
	}
	out.Engines = []kv.Engine{engine}
	r.layout(out.ValidateRank(engine.Rank))
	return out
}

// counts checks the lengths of the layout's lists before memory is allocated for them.
func (r *refusal) counts(a *api.Attach) bool {
	ok := r.most("model.components", len(a.GetModel().GetComponents()), componentsMax)
	ok = r.most("tensors", len(a.GetTensors()), componentsMax) && ok
	ok = r.most("regions", len(a.GetRegions()), RegionsMax) && ok
	for i, c := range a.GetModel().GetComponents() {
		ok = r.most(fmt.Sprintf("model.components[%d].layers", i), len(c.GetLayers()), layersMax) && ok
	}
	for i, t := range a.GetTensors() {
		ok = r.most(fmt.Sprintf("tensors[%d].layers", i), len(t.GetLayers()), layersMax) && ok
	}
	return ok
}

func (r *refusal) component(c *api.Component) kv.Component {
	out := kv.Component{
		Name: c.GetName(), Kind: kv.Paged, Layers: make([]int, len(c.GetLayers())),
		Heads: int(c.GetHeads()), HeadBytes: c.GetHeadBytes(), Optional: c.GetOptional(),
		RowTokens: c.GetRowTokens(), Window: c.GetWindow(), SlotRows: c.GetSlotRows(), Group: c.GetGroup(),
		OpenRow: c.GetOpenRow(), Chunked: c.GetChunked(), Unsplit: c.GetUnsplit(),
	}
	if c.GetSlot() {
		out.Kind = kv.Slot
	}
	for i, l := range c.GetLayers() {
		out.Layers[i] = int(l)
	}
	var err error
	if out.DType, err = kv.ParseDType(c.GetDtype()); err != nil {
		r.add(c.GetName()+".dtype", c.GetDtype(), "bf16, f16, f32, fp8_e4m3, fp8_e4m3fnuz, fp8_e5m2, int8 or uint8", "")
		out.DType = kv.UINT8 // keeps package kv from reporting the field again
	}
	return out
}

func shard(t *api.Tensor) kv.Shard {
	out := kv.Shard{
		Component: t.GetComponent(), Layers: make([]kv.LayerTensor, len(t.GetLayers())),
		Heads:      kv.HeadRange{Low: int(t.GetHeadLow()), High: int(t.GetHeadHigh())},
		PageTokens: t.GetPageTokens(), PageStride: t.GetPageStride(), RowStride: t.GetRowStride(), HeadStride: t.GetHeadStride(),
	}
	for i, l := range t.GetLayers() {
		out.Layers[i] = kv.LayerTensor{Layer: int(l.GetLayer()), Region: l.GetRegion(), Offset: l.GetOffset(), Pages: l.GetPages()}
	}
	return out
}
