package kv

// headModels returns the models that cache keys and values of all tokens.
func headModels() []Model {
	var out []Model
	for _, m := range []struct {
		id                 string
		layers, heads, dim int
		drafts             int // number of draft layers, which follow the main layers and have the main layers' shape
	}{
		{id: "llama-3.1-8b", layers: 32, heads: 8, dim: 128},
		{id: "llama-3.1-70b", layers: 80, heads: 8, dim: 128},
		{id: "llama-3.1-405b", layers: 126, heads: 8, dim: 128},
		{id: "qwen2.5-72b", layers: 80, heads: 8, dim: 128},
		{id: "qwen3-0.6b", layers: 28, heads: 8, dim: 128},
		{id: "qwen3-8b", layers: 36, heads: 8, dim: 128},
		{id: "qwen3-32b", layers: 64, heads: 8, dim: 128},
		{id: "qwen3-30b-a3b", layers: 48, heads: 4, dim: 128},
		{id: "qwen3-235b-a22b", layers: 94, heads: 4, dim: 128},
		{id: "qwen3-coder-480b-a35b", layers: 62, heads: 8, dim: 128},
		{id: "mixtral-8x7b", layers: 32, heads: 8, dim: 128},
		{id: "mixtral-8x22b", layers: 56, heads: 8, dim: 128},
		{id: "glm-4.5", layers: 92, heads: 8, dim: 128, drafts: 1},
		{id: "glm-4.5-air", layers: 46, heads: 8, dim: 128, drafts: 1},
		{id: "minimax-m2", layers: 62, heads: 8, dim: 128, drafts: 3},
		{id: "phi-4", layers: 40, heads: 10, dim: 128},
	} {
		out = append(out, modelOf(m.id, keysValues(firstLayers(m.layers), m.heads, m.dim, m.dim),
			draftParts(keysValues(layersBehind(m.layers, m.drafts), m.heads, m.dim, m.dim))))
	}

	// MiniMax-M3 caches keys and values, and has an indexer on all but the first three layers. The
	// indexer stores one 128-element key that all heads share. It is assumed that this key is bf16
	// and that the draft layer has an indexer too.
	index := func(layers []int) []Component { return sharedRows("index", layers, 128*BF16.Bytes(), BF16) }
	return append(out, modelOf("minimax-m3",
		keysValues(firstLayers(60), 4, 128, 128), index(everyLayer(60, 1, 3)),
		draftParts(keysValues(layersBehind(60, 1), 4, 128, 128), index(layersBehind(60, 1)))))
}

// windowModels returns the models in which some or all layers keep only the last tokens.
func windowModels() []Model {
	// alike builds a model whose full-attention and windowed layers have the same head count and size.
	alike := func(id string, layers int, full []int, window uint64, heads, dim int, more ...Component) Model {
		return modelOf(id, keysValues(full, heads, dim, dim), lastTokens(window, keysValues(otherLayers(layers, full), heads, dim, dim)), more)
	}
	fullOfMiMo := append([]int{0}, everyLayer(48, 6, 5)...)
	return []Model{
		// Every fourth layer attends to all tokens. The other layers attend within a chunk of 8,192
		// tokens. A window of 8,192 tokens always covers that chunk.
		alike("llama-4-maverick-17b-128e", 48, everyLayer(48, 4, 3), 8192, 8, 128),
		modelOf("mistral-7b-v0.1", lastTokens(4096, keysValues(firstLayers(32), 8, 128, 128))),
		alike("gemma-2-27b", 46, everyLayer(46, 2, 1), 4096, 16, 128),
		alike("gemma-3-27b", 62, everyLayer(62, 6, 5), 1024, 16, 128),
		// Layers that attend to all tokens have fewer heads, which are twice as wide. Keys and
		// values are equal in those layers, but the model lists both components, because engines
		// store both components.
		modelOf("gemma-4-31b", keysValues(everyLayer(60, 6, 5), 4, 512, 512), lastTokens(1024, keysValues(otherLayers(60, everyLayer(60, 6, 5)), 16, 256, 256))),
		modelOf("gemma-4-26b-a4b", keysValues(everyLayer(30, 6, 5), 2, 512, 512), lastTokens(1024, keysValues(otherLayers(30, everyLayer(30, 6, 5)), 8, 256, 256))),
		alike("gpt-oss-120b", 36, everyLayer(36, 2, 1), 128, 8, 64),
		alike("gpt-oss-20b", 24, everyLayer(24, 2, 1), 128, 8, 64),
		modelOf("mimo-v2-flash", keysValues(fullOfMiMo, 4, 192, 128), lastTokens(128, keysValues(otherLayers(48, fullOfMiMo), 8, 192, 128))),
		exaoneModel(),
		// The three draft layers are assumed to continue the layer pattern, which gives the draft
		// layers windows. No published configuration confirms this assumption.
		alike("step-3.7-flash", 45, everyLayer(45, 4, 0), 512, 8, 128, draftParts(lastTokens(512, keysValues(layersBehind(45, 3), 8, 128, 128)))...),
	}
}

// exaoneModel returns K-EXAONE 2.0 as its model card describes it: a layer that attends to all tokens, one with a long
// window, and 19 blocks of three layers with a short window and one without. The draft layer is assumed to have a short window.
func exaoneModel() Model {
	full := append([]int{0}, everyLayer(78, 4, 5)...)
	long := lastTokens(4096, keysValues([]int{1}, 8, 128, 128))
	for i := range long {
		long[i].Name = "long." + long[i].Name
	}
	return modelOf("k-exaone-2.0-750b-a37b", keysValues(full, 8, 128, 128), lastTokens(128, keysValues(otherLayers(78, full)[1:], 8, 128, 128)), long,
		draftParts(lastTokens(128, keysValues(layersBehind(78, 1), 8, 128, 128))))
}
