package kv

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Layout specifies the order of a tensor's dimensions, from outermost to innermost. A layout is nhd,
// hnd, or a comma-separated permutation of layer, page, part, row and head. Because a page contains
// rows, "page" must come before "row". A part is one of the components that share a tensor. If the
// layout omits "part", that dimension comes just before "head". If "part" comes after "head", all
// components of the tensor must have the same number of heads.
type Layout string

const (
	NHD Layout = "nhd" // layer,page,row,part,head
	HND Layout = "hnd" // layer,page,part,head,row
)

// axis is one dimension of a layout.
type axis string

const (
	axisLayer axis = "layer"
	axisPage  axis = "page"
	axisPart  axis = "part"
	axisRow   axis = "row"
	axisHead  axis = "head"
)

// axes returns the layout's axes, outermost first, or an error if the layout is invalid.
func (l Layout) axes() ([]axis, error) {
	switch l {
	case NHD:
		return []axis{axisLayer, axisPage, axisRow, axisPart, axisHead}, nil
	case HND:
		return []axis{axisLayer, axisPage, axisPart, axisHead, axisRow}, nil
	}
	var out []axis
	for name := range strings.SplitSeq(string(l), ",") {
		out = append(out, axis(strings.TrimSpace(name)))
	}
	wrong := func() ([]axis, error) {
		return nil, fmt.Errorf("layout is %q, want nhd or hnd, or an order of layer, page, row and head (and part) with page outside of row, as in page,layer,row,head", string(l))
	}
	if !slices.Contains(out, axisPart) {
		out = slices.Insert(out, max(0, slices.Index(out, axisHead)), axisPart)
	}
	for _, a := range []axis{axisLayer, axisPage, axisPart, axisRow, axisHead} {
		if !slices.Contains(out, a) {
			return wrong()
		}
	}
	if len(out) != 5 || slices.Index(out, axisPage) > slices.Index(out, axisRow) {
		return wrong()
	}
	return out, nil
}

// partsInHeads reports whether "part" comes after "head" in the layout, as when each head stores its
// key and its value side by side.
func (l Layout) partsInHeads() bool {
	axes, err := l.axes()
	return err == nil && slices.Index(axes, axisPart) > slices.Index(axes, axisHead)
}

// ParseLayout parses a layout, ignoring case. The empty string means nhd, which nearly all engines
// use.
func ParseLayout(s string) (Layout, error) {
	l := cmp.Or(Layout(strings.ToLower(strings.Join(strings.Fields(s), ""))), NHD)
	_, err := l.axes()
	return l, err
}

// tensor groups the components that are stored side by side in one tensor of an engine.
type tensor struct {
	components []*Component
	shards     []Shard // one shard per component; layOut fills in the layers and strides
}

// layOut places the tensor for the given layers at the byte offset `at`, and returns the offset of
// the tensor's end. The tensor has the given number of pages or slots. If `align` is above 1, the
// stride between pages or slots is a multiple of `align` bytes.
func (t *tensor) layOut(axes []axis, layers []int, pages uint32, align, at uint64) (end uint64) {
	size := make([]uint64, len(t.components)) // size of the dimensions inside the current axis
	part := make([]uint64, len(t.components)) // offset of each component
	layer := make([]uint64, len(t.components))
	for n, c := range t.components {
		size[n] = c.HeadBytes
	}
	for _, a := range slices.Backward(axes) {
		sum := uint64(0)
		for n, c := range t.components {
			s := &t.shards[n]
			switch a {
			case axisHead:
				s.HeadStride = size[n]
				size[n] = mulCapped(size[n], uint64(s.Heads.High-s.Heads.Low))
			case axisRow:
				s.RowStride = size[n]
				size[n] = mulCapped(size[n], uint64(s.pageRows(c)))
			case axisPage:
				s.PageStride = alignCapped(size[n], align)
				size[n] = mulCapped(s.PageStride, uint64(pages))
			case axisLayer:
				layer[n] = size[n]
				size[n] = mulCapped(size[n], uint64(len(layers)))
			case axisPart:
				part[n] = sum
				sum = addCapped(sum, size[n])
			}
		}
		if a == axisPart {
			for n := range size {
				size[n] = sum
			}
		}
	}
	for n := range t.components {
		for k, l := range layers {
			offset := addCapped(addCapped(at, part[n]), mulCapped(layer[n], uint64(k)))
			t.shards[n].Layers = append(t.shards[n].Layers, LayerTensor{Layer: l, Offset: offset, Pages: pages})
		}
	}
	return addCapped(at, size[0])
}

// alignCapped rounds n up to a multiple of `align`, capped at 2^64-1.
func alignCapped(n, align uint64) uint64 {
	if align < 2 || n%align == 0 {
		return n
	}
	return addCapped(n, align-n%align)
}
