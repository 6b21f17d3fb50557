package kv

import (
	"slices"
	"strings"
)

// Example is a prefill and decode deployment taken from a published recipe, guide, benchmark or bug
// report.
type Example struct {
	ID, Note        string
	Prefill, Decode Deployment
	// The number of instances on each side. 0 means that the source does not fix the number.
	PrefillInstances, DecodeInstances int
}

// Examples returns the built-in example deployments. The caller owns the result. If the source names
// no page size or layout, the engine's default is used. The cache has the model's type even if the
// source uses fp8. Neither choice changes which layers and heads go from which rank to which rank.
//
// Some published deployments are not included. The following deployments are omitted because the
// parallelism of one side is unknown: sglang-gb200-1, sglang-gb200-2, k2-128h200, study-104h800,
// sglang-pp-dsv31, sglang-pp-qwen235, user-glm5.2-pp2, user-glm5.2-dp32. The deployment mooncake-rbg
// is omitted because its model is unknown.
func Examples() []Example {
	out := make([]Example, len(examples))
	for i, e := range examples {
		out[i] = e.example()
	}
	return out
}

// LookupExample returns the example with the given ID, ignoring case.
func LookupExample(id string) (Example, bool) {
	i := slices.IndexFunc(examples, func(e exampleRow) bool { return strings.EqualFold(e.id, id) })
	if i < 0 {
		return Example{}, false
	}
	return examples[i].example(), true
}

// engineDefaults holds the default page size and layout of an inference engine.
type engineDefaults struct {
	page   uint32
	layout Layout
}

var (
	// vLLM's default page size, and the layout that vLLM's NIXL connector asks for.
	vllm = engineDefaults{16, HND}
	// SGLang lets the kernel choose the page size. latentPage is the page size for SGLang's MLA
	// kernels.
	sglang = engineDefaults{latentPage, NHD}
	trtllm = engineDefaults{32, HND}
)

// pages returns e with a page size of n tokens.
func (e engineDefaults) pages(n uint32) engineDefaults { return engineDefaults{n, e.layout} }

// exampleRow is an entry in the examples table. The entry holds the engines' launch parameters.
type exampleRow struct {
	id, model       string
	engine          engineDefaults
	prefill, decode exampleSide
	note            string
}

// exampleSide is one side of an example.
type exampleSide struct {
	instances  int
	tp, pp, dp int  // 0 means 1
	attention  bool // the DP ranks share the TP ranks
	page       uint32
	noDraft    bool // this side runs without the draft model
}

func (p *exampleRow) example() Example {
	m, _ := LookupModel(p.model)
	return Example{
		ID: p.id, Note: p.note,
		Prefill: p.prefill.deployment(m, p.engine), Decode: p.decode.deployment(m, p.engine),
		PrefillInstances: p.prefill.instances, DecodeInstances: p.decode.instances,
	}
}

func (s *exampleSide) deployment(m Model, e engineDefaults) Deployment {
	m.Components = cloneComponents(m.Components)
	if s.noDraft {
		m.Components = slices.DeleteFunc(m.Components, func(c Component) bool { return c.Optional })
	}
	d := Deployment{Model: m, TP: max(1, s.tp), PP: max(1, s.pp), DP: max(1, s.dp), DPAttention: s.attention, PageTokens: e.page, Layout: e.layout}
	if s.page > 0 {
		d.PageTokens = s.page
	}
	return d
}
