package kv

import "slices"

// This file contains the building blocks of models. Each building block returns new components.
// modelOf copies the components' lists of layers, so that no two components of a model share a list.

// modelOf builds a model from the given components.
func modelOf(id string, parts ...[]Component) Model {
	return Model{ID: id, Components: cloneComponents(slices.Concat(parts...))}
}

func cloneComponents(cs []Component) []Component {
	out := slices.Clone(cs)
	for i := range out {
		out[i].Layers = slices.Clone(out[i].Layers)
	}
	return out
}

// keysValues returns the key and value components of multi-head attention. dimK and dimV are the
// number of elements per key head and per value head.
func keysValues(layers []int, heads, dimK, dimV int) []Component {
	part := func(name string, dim int) Component {
		return Component{Name: name, Kind: Paged, Layers: layers, Heads: heads, HeadBytes: uint64(dim) * BF16.Bytes(), DType: BF16}
	}
	return []Component{part("k", dimK), part("v", dimV)}
}

// latentRows returns the MLA cache component. In all built-in models, each row has 512 elements for
// the compressed key and value, plus 64 elements for the rotated key.
func latentRows(layers []int) []Component {
	return sharedRows("latent", layers, (512+64)*BF16.Bytes(), BF16)
}

// sharedRows returns a component whose rows are shared by all heads.
func sharedRows(name string, layers []int, bytes uint64, dtype DType) []Component {
	return []Component{{Name: name, Kind: Paged, Layers: layers, Heads: 1, HeadBytes: bytes, DType: dtype}}
}

// inOneTensor puts components into a tensor whose pages hold all rows of the first component, then
// all rows of the next component.
func inOneTensor(name string, cs ...[]Component) []Component {
	all := slices.Concat(cs...)
	for i := range all {
		all[i].Tensor, all[i].Layout = name, HND
	}
	return all
}

// sparseIndex returns the side buffer in which sparse attention looks for the tokens to attend to.
// For each token the buffer holds a key of 128 elements in fp8 and the key's scale in f32, for a
// total of 132 bytes. A page holds the keys, then the scales.
func sparseIndex(layers []int) []Component {
	return inOneTensor("index", sharedRows("index.k", layers, 128*FP8E4M3.Bytes(), FP8E4M3), sharedRows("index.scale", layers, F32.Bytes(), F32))
}

// lastTokens sets the window of each component, prefixes the component's name with "swa.", and
// returns cs.
func lastTokens(window uint64, cs []Component) []Component {
	for i := range cs {
		cs[i].Name, cs[i].Window = "swa."+cs[i].Name, window
	}
	return cs
}

// draftParts returns the components, marked as belonging to the draft layers, which predict tokens
// ahead. Engines run with and without draft layers, so the components are optional. Components
// without layers are dropped, because the model then has no draft layers.
func draftParts(parts ...[]Component) []Component {
	cs := slices.DeleteFunc(slices.Concat(parts...), func(c Component) bool { return len(c.Layers) == 0 })
	for i := range cs {
		cs[i].Name, cs[i].Optional = "draft."+cs[i].Name, true
		if cs[i].Tensor != "" {
			cs[i].Tensor = "draft." + cs[i].Tensor
		}
	}
	return cs
}

// firstLayers returns the layers [0, n).
func firstLayers(n int) []int { return everyLayer(n, 1, 0) }

// layersBehind returns the layer numbers [layers, layers+n).
func layersBehind(layers, n int) []int { return everyLayer(layers+n, 1, layers) }

// everyLayer returns the layers `first`, `first+step`, ... that are below n.
func everyLayer(n, step, first int) []int {
	var out []int
	for l := first; l < n; l += step {
		out = append(out, l)
	}
	return out
}

// otherLayers returns the layers below n that are not in the list `some`.
func otherLayers(n int, some []int) []int {
	return slices.DeleteFunc(firstLayers(n), func(l int) bool { return slices.Contains(some, l) })
}

// markedLayers returns the layers whose character in the string `pattern` equals the byte `mark`.
func markedLayers(pattern string, mark byte) []int {
	var out []int
	for l := range len(pattern) {
		if pattern[l] == mark {
			out = append(out, l)
		}
	}
	return out
}
