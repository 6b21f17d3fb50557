package hostbench

import (
	"cmp"
	"fmt"
	"slices"

	"kvferry/kv"
	"kvferry/pairing/paths"
)

// Case is a pair of deployments that each fit one host, and the requests between them.
type Case struct {
	Name            string
	Prefill, Decode kv.Deployment
	Path            paths.Path // Direct, Ring or Peer; with Direct, the node still gives small pieces to the ring
	Pages           Scatter
	Lengths         []int // of the prompts, in tokens; each gives a Row
	Chunk           int   // tokens; 0 sends a prompt at once
	AtOnce          int   // requests; together they must fit the pool
	Queued          int   // further requests, which have their grants and wait in prefill's queue
}

// Cases returns the named cases. Their prompts have a round length, which fills the slots of a ring exactly.
func Cases() []Case {
	const llama, tokens = "llama-3.1-70b", 8192
	named := func(name string, d kv.Deployment, run int, path paths.Path) Case {
		return Case{Name: name, Prefill: d, Decode: d, Path: path, Pages: Scatter{Run: run, Even: true}, Lengths: []int{tokens}, AtOnce: 4}
	}
	return []Case{
		named("llama-vllm-16", vllm(llama, 16), 1, paths.Direct),
		named("llama-vllm-16-ordered", vllm(llama, 16), tokens/16, paths.Direct),
		named("llama-vllm-16-ring", vllm(llama, 16), 1, paths.Ring),
		named("deepseek-64", sglang("deepseek-v3", 64), 1, paths.Direct),
		named("llama-sglang-16", sglang(llama, 16), 1, paths.Direct),
		named("llama-sglang-1-ordered", sglang(llama, 1), tokens, paths.Direct),
		named("llama-sglang-1-run64", sglang(llama, 1), 64, paths.Direct),
		named("llama-sglang-1", sglang(llama, 1), 1, paths.Direct),
	}
}

// sglang returns a built-in model with TP 8, whose keys and values lie in two tensors.
func sglang(model string, pageTokens uint32) kv.Deployment {
	m, _ := kv.LookupModel(model)
	return kv.Deployment{Model: m, TP: ranks, PP: 1, DP: 1, PageTokens: pageTokens, Layout: kv.NHD}
}

// vllm is like sglang, but they lie in one tensor.
func vllm(model string, pageTokens uint32) kv.Deployment {
	d := sglang(model, pageTokens)
	d.Layout = "layer,page,head,row,part"
	d.Model.Components = slices.Clone(d.Model.Components)
	for i := range d.Model.Components {
		d.Model.Components[i].Tensor = "kv"
	}
	return d
}

// OneHost cuts a valid deployment down to the GPUs of one host, and reports whether it had more. It keeps as much as it
// can of CP, which costs a node most, and then of TP, PP and DP. The remaining ranks hold the whole model.
func OneHost(d kv.Deployment) (_ kv.Deployment, cut bool) {
	tp, cp := d.TP, max(1, d.CP)
	if d.DPAttention {
		tp /= d.DP
	}
	if tp*cp*d.PP*d.DP <= ranks {
		return d, false
	}
	d.DPAttention = false
	d.CP = min(cp, ranks)
	d.TP = min(tp, ranks/d.CP)
	for !dividesHeads(&d.Model, d.TP) {
		d.TP--
	}
	if stages := ranks / (d.TP * d.CP); stages < d.PP {
		d.PP, d.PPLayers = stages, nil
	}
	d.DP = min(d.DP, ranks/(d.TP*d.CP*d.PP))
	return d, true
}

func dividesHeads(m *kv.Model, tp int) bool {
	return !slices.ContainsFunc(m.Components, func(c kv.Component) bool {
		_, ok := kv.HeadsOf(c.Heads, tp, 0)
		return !ok
	})
}

func poolPages(d *kv.Deployment) uint32 { return PoolTokens/d.PageTokens + 1 }

// queuePages returns how many pages a pool needs in addition for so many queued requests.
func queuePages(d *kv.Deployment, queued int) uint32 {
	return uint32(queued) * (QueuedTokens/d.PageTokens + 1)
}

// layOut returns the instance of a deployment, as the plug-ins would describe it.
func layOut(d kv.Deployment, queued int) (*kv.Instance, error) {
	d.Slots = stateSlots + uint32(queued)
	d.MetaRows = 0
	layout, reasons := d.Instance(poolPages(&d) + queuePages(&d, queued))
	if len(reasons) > 0 {
		return nil, fmt.Errorf("lay out %s: %w", d.Model.ID, reasons[0])
	}
	for i := range layout.Engines {
		splitRegion(&layout.Engines[i])
	}
	return layout, nil
}

// splitRegion cuts the one region of an engine into a region for each tensor. Tensors that interleave share one.
func splitRegion(e *kv.Engine) {
	type extent struct {
		*kv.LayerTensor
		lastPage uint64 // its offset
	}
	var all []extent
	for _, s := range e.Shards {
		for i, t := range s.Layers {
			all = append(all, extent{&s.Layers[i], s.RowOffset(t, t.Pages-1, 0, s.Heads.High-1)})
		}
	}
	slices.SortFunc(all, func(a, b extent) int { return cmp.Compare(a.Offset, b.Offset) })
	var sizes []uint64
	var start, lastPage uint64
	for _, t := range all {
		if t.Offset > lastPage {
			sizes = append(sizes, t.Offset-start)
			start = t.Offset
		}
		lastPage = max(lastPage, t.lastPage)
		t.Region, t.Offset = uint32(len(sizes)), t.Offset-start
	}
	e.RegionBytes = append(sizes, e.RegionBytes[0]-start)
}
