package harness

import (
	"testing"

	"kvferry/kv"
)

// ModelOf returns a model with a key and a value component of the given shape.
func ModelOf(layers, heads int, headBytes uint64) kv.Model {
	m := kv.Model{ID: "field"}
	for _, name := range []string{"k", "v"} {
		c := kv.Component{Name: name, Kind: kv.Paged, Heads: heads, HeadBytes: headBytes, DType: kv.BF16}
		for l := range layers {
			c.Layers = append(c.Layers, l)
		}
		m.Components = append(m.Components, c)
	}
	return m
}

// Layout returns the memory layout of a deployment, including metadata rows.
func Layout(t *testing.T, model kv.Model, tp, pp int, page uint32, order kv.Layout, pages uint32) *kv.Instance {
	t.Helper()
	return LayoutOf(t, kv.Deployment{Model: model, TP: tp, PP: pp, PageTokens: page, Layout: order}, pages)
}

// LayoutOf is like Layout for an arbitrary deployment. It sets DP to 1.
func LayoutOf(t *testing.T, d kv.Deployment, pages uint32) *kv.Instance {
	t.Helper()
	d.DP, d.MetaRows, d.MetaRowBytes = 1, 32, 64
	i, reasons := d.Instance(pages)
	if len(reasons) > 0 {
		t.Fatalf("deployment: %v", reasons)
	}
	return i
}

// SmallModel returns a GQA model with three layers, so that a room moves only kilobytes.
func SmallModel() kv.Model {
	layers := []int{0, 1, 2}
	return kv.Model{ID: "small", Components: []kv.Component{
		{Name: "k", Kind: kv.Paged, Layers: layers, Heads: 4, HeadBytes: 32, DType: kv.BF16},
		{Name: "v", Kind: kv.Paged, Layers: layers, Heads: 4, HeadBytes: 48, DType: kv.BF16},
	}}
}

// HybridModel returns a small model with every kind of cache component.
func HybridModel() kv.Model {
	m := SmallModel()
	m.ID = "hybrid"
	m.Components = append(m.Components,
		kv.Component{Name: "swa.k", Kind: kv.Paged, Layers: []int{0, 2}, Heads: 4, HeadBytes: 24, DType: kv.BF16, Window: 20},
		kv.Component{Name: "c4", Kind: kv.Paged, Layers: []int{1, 2}, Heads: 1, HeadBytes: 36, DType: kv.UINT8, RowTokens: 4},
		kv.Component{Name: "c4.open", Kind: kv.Slot, Layers: []int{1, 2}, Heads: 1, HeadBytes: 40, DType: kv.F32, RowTokens: 4, SlotRows: 4},
		kv.Component{Name: "ssm", Kind: kv.Slot, Layers: []int{0}, Heads: 2, HeadBytes: 64, DType: kv.F32},
		kv.Component{Name: "conv.x", Kind: kv.Slot, Layers: []int{0, 1}, Heads: 4, HeadBytes: 16, DType: kv.BF16, SlotRows: 3, Tensor: "conv"},
		kv.Component{Name: "conv.b", Kind: kv.Slot, Layers: []int{0, 1}, Heads: 2, HeadBytes: 8, DType: kv.BF16, SlotRows: 3, Tensor: "conv"})
	return m
}
