package kv

import "strings"

// This file describes state that does not grow. Each request has the recurrent state of every head
// ("ssm") in f32 and the last inputs of a short convolution in bf16. The inputs are sections of one
// tensor, side by side. Each section is divided over the TP ranks separately, so each section is a
// separate component. A head of that component is a group of channels that is never split across
// ranks.

// convRows is the number of past inputs that a four-tap convolution keeps.
const convRows = 4 - 1

// headState returns the recurrent state, with the given number of elements per head.
func headState(layers []int, heads, elements int) Component {
	return Component{Name: "ssm", Kind: Slot, Layers: layers, Heads: heads, HeadBytes: uint64(elements) * F32.Bytes(), DType: F32}
}

// convSection returns one section of the convolution state.
func convSection(name string, layers []int, heads, channels int) Component {
	return Component{Name: "conv." + name, Kind: Slot, Layers: layers, Heads: heads, HeadBytes: uint64(channels) * BF16.Bytes(), DType: BF16,
		SlotRows: convRows, Tensor: "conv"}
}

// deltaNet returns the state of delta-rule linear attention with a head size of 128. The state
// consists of a matrix for each value head and the convolution inputs for query, key and value.
func deltaNet(layers []int, keyHeads, valueHeads int) []Component {
	const dim = 128
	return []Component{headState(layers, valueHeads, dim*dim),
		convSection("q", layers, keyHeads, dim), convSection("k", layers, keyHeads, dim), convSection("v", layers, valueHeads, dim)}
}

// mamba2 returns the state of Mamba-2: B and C are shared by the heads of a group.
func mamba2(layers []int, heads, dim, groups, state int) []Component {
	return []Component{headState(layers, heads, dim*state),
		convSection("x", layers, heads, dim), convSection("b", layers, groups, state), convSection("c", layers, groups, state)}
}

// mamba1 returns the state of Mamba-1, which has channels and no heads. Each group of 128 channels
// counts as one head here, so that the heads divide over any TP size that engines use. Only x passes
// through the convolution.
func mamba1(layers []int, channels, state int) []Component {
	const dim = 128
	return []Component{headState(layers, channels/dim, dim*state), convSection("x", layers, channels/dim, dim)}
}

// stateModels returns the models in which some or all layers have state.
func stateModels() []Model {
	// Every fourth layer attends to all tokens, with heads of 256 elements.
	qwen := func(id string, layers, valueHeads, drafts int) Model {
		full := everyLayer(layers, 4, 3)
		return modelOf(id, keysValues(full, 2, 256, 256), deltaNet(otherLayers(layers, full), 16, valueHeads),
			draftParts(keysValues(layersBehind(layers, drafts), 2, 256, 256)))
	}
	// In Kimi K3, every fourth layer and the last layer attend to all tokens. Kimi K3.1 adds an indexer to those layers.
	fullOfKimi := append(everyLayer(93, 4, 3), 92)
	fullOfLinear := append(everyLayer(27, 4, 3), 26)
	jamba := everyLayer(32, 8, 4)
	return []Model{
		qwen("qwen3-next-80b-a3b", 48, 32, 0),
		qwen("qwen3.5-35b-a3b", 40, 32, 1),
		qwen("qwen3.5-122b-a10b", 48, 64, 1),
		qwen("qwen3.5-397b-a17b", 60, 64, 1),
		modelOf("kimi-k3", latentRows(fullOfKimi), deltaNet(otherLayers(93, fullOfKimi), 96, 96)),
		modelOf("kimi-k3.1-pro", latentRows(fullOfKimi), sparseIndex(fullOfKimi), deltaNet(otherLayers(93, fullOfKimi), 96, 96)),
		modelOf("kimi-linear-48b-a3b", latentRows(fullOfLinear), deltaNet(otherLayers(27, fullOfLinear), 32, 32)),
		glmFlashModel(),
		qwenSparseModel(),
		// Every layer has both attention and Mamba-2. B and C have 256 channels each and form a
		// single group, which is replicated on every rank.
		modelOf("falcon-h1-7b", keysValues(firstLayers(44), 2, 128, 128), mamba2(firstLayers(44), 24, 128, 1, 256)),
		modelOf("mamba-codestral-7b", mamba2(firstLayers(64), 128, 64, 8, 128)),
		modelOf("jamba-1.5-mini", keysValues(jamba, 8, 128, 128), mamba1(otherLayers(32, jamba), 8192, 16)),
		nemotronModel("nemotron-h-56b", "M-M-M-M*"+strings.Repeat("-M-M-M-M-M*", 9)+"-M-M-M-M-M-", 8, 256, 256, 0),
		nemotronModel("nemotron-3-nano-30b-a3b", "MEMEM*"+strings.Repeat("EMEMEM*", 4)+"EMEMEMEM*"+"EMEMEMEME", 2, 64, 128, 0),
		nemotronModel("nemotron-3-super-120b-a12b",
			"MEMEMEM*"+strings.Repeat("EMEMEMEM*", 2)+strings.Repeat("EMEMEMEMEM*", 4)+"EMEMEMEM*"+"EMEMEMEME", 2, 128, 128, 1),
		nemotronModel("nemotron-3-ultra-550b-a55b",
			"MEMEMEM*"+strings.Repeat("EMEMEM*"+"EMEMEMEM*"+"EMEMEMEM*", 3)+"EMEMEM*"+"EMEMEMEM*"+"EMEMEMEME", 2, 256, 128, 1),
	}
}

// pooledIndex marks the rows of an indexer as covering 4 tokens each, and adds the state of the incomplete group.
// The size of that state, which has one row for each token, is SGLang's.
func pooledIndex(index []Component, openBytes uint64) []Component {
	const tokens = 4
	for i := range index {
		index[i].RowTokens = tokens
	}
	return append(index, Component{Name: "index.open", Kind: Slot, Layers: index[0].Layers, Heads: 1, HeadBytes: openBytes, DType: BF16,
		RowTokens: tokens, SlotRows: tokens})
}

// glmFlashModel returns GLM-5.3-Flash, with the dimensions of SGLang's Glm5NextTextConfig. Every fourth layer has
// sparse attention, whose latent has no rotated key.
func glmFlashModel() Model {
	sparse := func(layers []int) []Component {
		return append(sharedRows("latent", layers, 512*BF16.Bytes(), BF16), pooledIndex(sparseIndex(layers), 2*128*BF16.Bytes())...)
	}
	full := everyLayer(45, 4, 3)
	return modelOf("glm-5.3-flash", sparse(full), deltaNet(otherLayers(45, full), 64, 64), draftParts(sparse(layersBehind(45, 1))))
}

// qwenSparseModel returns Qwen3.8-Flash-Next, whose architecture the engines call Qwen4. Every fourth layer has sparse
// attention. The small state of its n-gram embedding is left out.
func qwenSparseModel() Model {
	const key = 128 * 2 // bytes
	sparse := func(layers []int) []Component {
		return append(keysValues(layers, 2, 256, 256), pooledIndex(sharedRows("index", layers, key, BF16), key)...)
	}
	full := everyLayer(48, 4, 3)
	return modelOf("qwen3.8-flash-next", sparse(full), deltaNet(otherLayers(48, full), 16, 48), draftParts(sparse(layersBehind(48, 1))))
}

// nemotronModel returns a model with one layer per character of `pattern`: M is Mamba-2, * is
// attention, and the other layer types (- and E) cache nothing. Draft layers use attention.
func nemotronModel(id, pattern string, kvHeads, heads, state, drafts int) Model {
	return modelOf(id, keysValues(markedLayers(pattern, '*'), kvHeads, 128, 128), mamba2(markedLayers(pattern, 'M'), heads, 64, 8, state),
		draftParts(keysValues(layersBehind(len(pattern), drafts), kvHeads, 128, 128)))
}
