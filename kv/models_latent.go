package kv

// packedLatentBytes is the size of an fp8 sparse-attention row in FlashMLA's format: 512 bytes of
// fp8, four scales in f32, and the rotated key of 64 elements in bf16. FlashMLA's pages hold 64
// tokens.
const packedLatentBytes = 512 + 4*4 + 64*2

// latentModels returns the MLA models, which cache a latent. Some of these models also have an
// indexer.
func latentModels() []Model {
	mla := func(id string, layers, drafts int) Model {
		return modelOf(id, latentRows(firstLayers(layers)), draftParts(latentRows(layersBehind(layers, drafts))))
	}
	// The argument `owners` lists the layers that have an indexer. Any other layer reuses the result
	// of the preceding indexer. The draft layer has its own indexer.
	sparse := func(id string, layers int, owners []int) Model {
		return modelOf(id, latentRows(firstLayers(layers)), sparseIndex(owners), draftParts(latentRows(layersBehind(layers, 1)), sparseIndex(layersBehind(layers, 1))))
	}
	packed := func(layers []int) []Component { return sharedRows("latent", layers, packedLatentBytes, UINT8) }
	return []Model{
		mla("deepseek-v2-lite", 27, 0),
		mla("deepseek-v3", 61, 1),
		mla("kimi-k2", 61, 0),
		sparse("deepseek-v3.2", 61, firstLayers(61)),
		modelOf("deepseek-v3.2-fp8", packed(firstLayers(61)), sparseIndex(firstLayers(61)), draftParts(packed(layersBehind(61, 1)), sparseIndex(layersBehind(61, 1)))),
		sparse("glm-5", 78, firstLayers(78)),
		sparse("glm-5.2", 78, append([]int{0, 1}, everyLayer(78, 4, 2)...)),
	}
}

// compressedModels returns the models that cache one row for several tokens.
func compressedModels() []Model {
	// The two models differ in their first two layers. After those two layers, layers with 4 and
	// with 128 tokens per row alternate.
	return []Model{
		compressedModel("deepseek-v4-flash", 43, nil),
		compressedModel("deepseek-v4-pro", 61, []int{0, 1}),
		sharedCompressedModel(),
	}
}

// compressedModel returns DeepSeek-V4 as SGLang caches it. Even layers starting at 2 have one row
// per 4 tokens and an indexer. Odd layers starting at 3, and the layers listed in the argument
// `more`, have one row per 128 tokens. Every layer, including the draft layer, has a 128-token
// window. All paged components have the same page size, so that size must be a multiple of 128
// tokens.
func compressedModel(id string, layers int, more []int) Model {
	few, many := everyLayer(layers, 2, 2), append(more, everyLayer(layers, 2, 3)...)
	each := func(cs []Component, set func(c *Component)) []Component {
		for i := range cs {
			set(&cs[i])
		}
		return cs
	}
	// A latent row is 584 bytes: 448 bytes of fp8, a rotated key of 64 elements in bf16, and 8
	// bytes of scales and padding. A page stores the scales after the other data, and is padded to
	// a multiple of 576 bytes.
	const latentBytes, scaleBytes = 448 + 64*2, 8
	latents := func(name string, layers []int, tokens uint32) []Component {
		return each(inOneTensor(name, sharedRows(name, layers, latentBytes, UINT8), sharedRows(name+".scale", layers, scaleBytes, UINT8)),
			func(c *Component) { c.RowTokens, c.PageAlign = tokens, latentBytes })
	}
	index := each(sparseIndex(few), func(c *Component) { c.Name, c.Tensor, c.RowTokens = "c4."+c.Name, "c4.index", 4 })
	// The size of an incomplete group's state is assumed, not published. The state is taken to be
	// the compressor's input, before compression and quantisation: one f32 row per token of the
	// group, with 512 elements for a latent and 128 elements for an index.
	open := func(name string, layers []int, tokens uint32, elements uint64) Component {
		return Component{Name: name, Kind: Slot, Layers: layers, Heads: 1, HeadBytes: elements * F32.Bytes(), DType: F32, RowTokens: tokens, SlotRows: tokens}
	}
	swa := func(layers []int) []Component {
		return each(latents("swa", layers, 1), func(c *Component) { c.Window = 128 })
	}
	return modelOf(id, latents("c4", few, 4), index, latents("c128", many, 128), swa(firstLayers(layers)),
		[]Component{open("c4.open", few, 4, 512), open("c4.index.open", few, 4, 128), open("c128.open", many, 128, 512)},
		draftParts(swa(layersBehind(layers, 1))))
}

// sharedCompressedModel returns DeepSeek-V4.1-Flash. All 40 layers have a window, but only four keep rows for all tokens, which
// the layers after them read. Three of those have a row for 2 tokens. Their rows have 4 bits and scales; engines differ in that.
func sharedCompressedModel() Model {
	const latentBytes, indexBytes, windowBytes = 256 + 32, 64 + 4, 512 + 16
	rows := func(name string, layers []int, tokens uint32) []Component {
		cs := append(sharedRows(name, layers, latentBytes, UINT8), sharedRows(name+".index", layers, indexBytes, UINT8)...)
		cs[0].RowTokens, cs[1].RowTokens = tokens, tokens
		return cs
	}
	swa := func(layers []int) []Component {
		return []Component{{Name: "swa", Kind: Paged, Layers: layers, Heads: 1, HeadBytes: windowBytes, DType: UINT8, Window: 128}}
	}
	paired := []int{2, 8, 14}
	open := Component{Name: "c2.open", Kind: Slot, Layers: paired, Heads: 1, HeadBytes: 1024 * F32.Bytes(), DType: F32, RowTokens: 2, SlotRows: 2}
	return modelOf("deepseek-v4.1-flash", rows("c2", paired, 2), rows("c1", []int{20}, 1), swa(firstLayers(40)), []Component{open},
		draftParts(swa(layersBehind(40, 3))))
}
