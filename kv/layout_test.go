package kv

import "testing"

// Each layout that engines use has the expected strides, and is compatible with separate key and value
// tensors. A rank has 2 heads of 8 bytes, and 10 pages of 4 tokens.
func TestLayoutsHaveTheExpectedStrides(t *testing.T) {
	const b = 8
	for _, tc := range []struct {
		name              string
		layout            Layout
		tensor            string
		row, head, page   uint64
		v, secondOfLayers uint64 // where the values of layer 0 and the keys of layer 1 begin
	}{
		{"apart", NHD, "", 2 * b, b, 8 * b, 160 * b, 80 * b},
		{"key and value of a head side by side, tokens within heads", "layer,page,head,row,part", "kv", 2 * b, 8 * b, 16 * b, b, 160 * b},
		{"key and value of a head side by side, heads within tokens", "layer,page,row,head,part", "kv", 4 * b, 2 * b, 16 * b, b, 160 * b},
		{"all layers of a page together", "page,layer,head,row,part", "kv", 2 * b, 8 * b, 32 * b, b, 16 * b},
		{"all pages of a head together", "layer,head,page,row", "", b, 40 * b, 4 * b, 160 * b, 80 * b},
		{"all pages of a head together, key beside value", "layer,head,page,row,part", "kv", 2 * b, 80 * b, 8 * b, b, 160 * b},
		{"heads, then layers, within a page", "page,head,layer,row,part", "kv", 2 * b, 16 * b, 32 * b, b, 8 * b},
	} {
		t.Run(tc.name, func(t *testing.T) {
			d, apart := attentionOf(2, 4, 2), attentionOf(2, 4, 1)
			for _, name := range []string{"k", "v"} {
				d.edit(name, func(c *Component) { c.Tensor, c.HeadBytes = tc.tensor, b })
				apart.edit(name, func(c *Component) { c.HeadBytes = b })
			}
			d.PageTokens, d.Layout = 4, tc.layout
			i, reasons := d.Instance(10)
			if len(reasons) > 0 {
				t.Fatal(reasons)
			}
			k, v := i.Engines[1].Shards[0], i.Engines[1].Shards[1]
			for _, s := range []Shard{k, v} {
				if s.RowStride != tc.row || s.HeadStride != tc.head || s.PageStride != tc.page {
					t.Errorf("%s: strides are row %d head %d page %d, want %d %d %d", s.Component, s.RowStride, s.HeadStride, s.PageStride, tc.row, tc.head, tc.page)
				}
			}
			if v.Layers[0].Offset != tc.v || k.Layers[1].Offset != tc.secondOfLayers {
				t.Errorf("v begins at %d, layer 1 of k at %d, want %d and %d", v.Layers[0].Offset, k.Layers[1].Offset, tc.v, tc.secondOfLayers)
			}
			for _, pages := range []uint32{1, 10} {
				if f := MatchDeployments(d, apart, pages, pages); !f.Compatible() {
					t.Errorf("%d pages: it does not work with keys and values apart: %v", pages, f.Reasons())
				}
			}
		})
	}
}

// Components with different head counts cannot be interleaved by head.
func TestPartsInHeadsHaveTheSameHeads(t *testing.T) {
	d := attentionOf(2, 4, 2)
	d.Layout = "layer,page,row,head,part"
	for _, name := range []string{"k", "v"} {
		d.edit(name, func(c *Component) { c.Tensor = "kv" })
	}
	d.edit("v", func(c *Component) { c.Heads = 2 })
	if r := d.Malformed(); len(r) != 1 || r[0].Field != "layout" || r[0].Component != "v" {
		t.Errorf("got %v, want one reason about the layout of v", r)
	}
}
