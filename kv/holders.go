package kv

import (
	"cmp"
	"slices"
)

// span is a range of heads that the same engines hold. A span without holders is a hole.
type span struct {
	heads   HeadRange
	holders []int // indices into Instance.Engines, in roster order
}

// class groups the layers of a component that the same engines hold.
type class struct {
	layers []int
	spans  []span // in ascending order; together the spans cover all heads of the component
	reach  int    // the highest layer of this class and of all earlier classes
}

// spansOf returns the spans that overlap h.
func (c *class) spansOf(h HeadRange) []span {
	lo, _ := slices.BinarySearchFunc(c.spans, h.Low+1, func(s span, head int) int { return cmp.Compare(s.heads.High, head) })
	n, _ := slices.BinarySearchFunc(c.spans[lo:], h.High, func(s span, head int) int { return cmp.Compare(s.heads.Low, head) })
	return c.spans[lo : lo+n]
}

// holding records which engines of one DP rank hold which layers and heads of one component.
// Every layer of the component is in exactly one class. Classes are in the order of their first
// layers.
type holding []class

// near returns the classes that may have a layer in [first, last]. The classes are found by binary
// search.
func (h holding) near(first, last int) holding {
	lo, _ := slices.BinarySearchFunc(h, first, func(c class, layer int) int { return cmp.Compare(c.reach, layer) })
	n, _ := slices.BinarySearchFunc(h[lo:], last+1, func(c class, layer int) int { return cmp.Compare(c.layers[0], layer) })
	return h[lo : lo+n]
}

// perDP returns the number of engines per DP rank.
func (i *Instance) perDP() int { return i.PP * i.CP * i.TP }

// parts returns the number of parts into which the CP ranks divide a component's rows, or 1 if
// each rank holds all rows.
func (i *Instance) parts(c *Component) int {
	if i.splitOf(c) == Copies {
		return 1
	}
	return i.CP
}

// holdings determines which engines hold the given part of component c within DP rank dp of a valid
// instance.
func (i *Instance) holdings(dp int, c *Component, part int) holding {
	engines := make([][]int, len(c.Layers))
	heads := make(map[int]HeadRange)
	for e := dp * i.perDP(); e < (dp+1)*i.perDP(); e++ {
		s := i.Engines[e].shard(c.Name)
		if s == nil || i.parts(c) > 1 && i.Engines[e].Rank.CP != part {
			continue
		}
		heads[e] = s.Heads
		for _, t := range s.Layers {
			if n, ok := slices.BinarySearch(c.Layers, t.Layer); ok {
				engines[n] = append(engines[n], e)
			}
		}
	}
	var h holding
	var of [][]int            // for each class, the engines that hold the class's layers
	begins := map[int][]int{} // class indices, keyed by the class's first engine (-1 if none)
	for n, layer := range c.Layers {
		first := -1
		if len(engines[n]) > 0 {
			first = engines[n][0]
		}
		k := slices.IndexFunc(begins[first], func(k int) bool { return slices.Equal(of[k], engines[n]) })
		if k < 0 {
			k = len(begins[first])
			begins[first] = append(begins[first], len(h))
			of = append(of, engines[n])
			h = append(h, class{spans: spans(c.Heads, engines[n], heads)})
		}
		k = begins[first][k]
		h[k].layers = append(h[k].layers, layer)
	}
	for k := range h {
		h[k].reach = h[k].layers[len(h[k].layers)-1]
		if k > 0 {
			h[k].reach = max(h[k].reach, h[k-1].reach)
		}
	}
	return h
}

// spans splits the heads [0, total) wherever the set of holders changes.
func spans(total int, engines []int, heads map[int]HeadRange) []span {
	cuts := []int{0, total}
	for _, e := range engines {
		cuts = append(cuts, heads[e].Low, heads[e].High)
	}
	slices.Sort(cuts)
	cuts = slices.Compact(cuts)
	all := make([]span, len(cuts)-1)
	for n := range all {
		all[n].heads = HeadRange{cuts[n], cuts[n+1]}
	}
	for _, e := range engines {
		n, _ := slices.BinarySearch(cuts, heads[e].Low)
		for ; n < len(all) && all[n].heads.High <= heads[e].High; n++ {
			all[n].holders = append(all[n].holders, e)
		}
	}
	var out []span
	for _, s := range all {
		if k := len(out) - 1; k >= 0 && slices.Equal(out[k].holders, s.holders) {
			out[k].heads.High = s.heads.High
			continue
		}
		out = append(out, s)
	}
	return out
}

// holes returns the boxes of a component that no engine holds.
func (h holding) holes() []Box {
	var out []Box
	for _, c := range h {
		for _, s := range c.spans {
			if len(s.holders) == 0 {
				out = append(out, Box{Layers: c.layers, Heads: s.heads})
			}
		}
	}
	slices.SortFunc(out, func(a, b Box) int {
		return cmp.Or(cmp.Compare(a.Heads.Low, b.Heads.Low), slices.Compare(a.Layers, b.Layers))
	})
	return out
}

// shard returns the engine's shard of a component, or nil if the engine has no such shard.
func (e *Engine) shard(component string) *Shard {
	for i := range e.Shards {
		if e.Shards[i].Component == component {
			return &e.Shards[i]
		}
	}
	return nil
}

// intersect returns the intersection of h and o, and whether the intersection is non-empty.
func (h HeadRange) intersect(o HeadRange) (HeadRange, bool) {
	r := HeadRange{max(h.Low, o.Low), min(h.High, o.High)}
	return r, r.Low < r.High
}

// layersIn filters a sorted list of layers down to the layers that the shard holds, preserving their
// order. If the shard holds all listed layers, layersIn returns the same slice.
func (s *Shard) layersIn(layers []int) []int {
	if s.hasAll(layers) {
		return layers
	}
	out := make([]int, 0, min(len(layers), len(s.Layers)))
	n := 0
	for _, l := range layers {
		for n < len(s.Layers) && s.Layers[n].Layer < l {
			n++
		}
		if n < len(s.Layers) && s.Layers[n].Layer == l {
			out = append(out, l)
		}
	}
	return out
}

// hasAll reports whether the shard holds all the given layers, which must be sorted.
func (s *Shard) hasAll(layers []int) bool {
	n := 0
	for _, l := range layers {
		for n < len(s.Layers) && s.Layers[n].Layer < l {
			n++
		}
		if n == len(s.Layers) || s.Layers[n].Layer != l {
			return false
		}
	}
	return true
}
