package servers

import (
	"regexp"
	"slices"
	"strings"

	"kvferry/kv"
)

// traits says what decides the rules for a model.
type traits struct {
	kinds
	full     bool   // some layers keep all tokens
	ownPages bool   // the model has kernels of its own, whose pages vLLM's plug-in moves whole
	pooled   bool   // the indexer has one key for several tokens
	heads    int    // the most heads of a component with pages
	drafts   int    // layers of the model's own draft
	lineage  string // the ID of a built-in or outlined model, for the engines' special cases; "" for any other
}

// kinds lists the kinds of cache that a config.json shows.
type kinds struct {
	latent     bool // latents instead of keys and values
	window     bool // some layers keep only the last tokens
	chunked    bool // such a window is the last chunk
	state      bool // of Mamba or linear attention
	index      bool // keys of an indexer
	compressed bool // DeepSeek-V4
}

func traitsOf(m kv.Model, builtIn bool) (t traits) {
	t.lineage = only(builtIn, m.ID)
	t.chunked = strings.HasPrefix(t.lineage, "llama-4") // its components have a window
	for _, c := range m.Components {
		switch {
		case c.Optional:
			t.drafts = max(t.drafts, len(c.Layers))
		case c.Kind == kv.Slot:
			t.state = t.state || c.Name == "ssm"
		case strings.Contains(c.Name, "index"):
			t.index, t.pooled = true, t.pooled || c.RowTokens > 1
		default:
			t.latent = t.latent || c.Name == "latent"
			t.full = t.full || c.Window == 0
			t.window = t.window || c.Window > 0
			t.chunked = t.chunked || c.Chunked
			t.compressed = t.compressed || c.RowTokens > 1
			t.heads = max(t.heads, c.Heads)
		}
	}
	return t
}

// sparse reports whether the model has DeepSeek's sparse attention: latents with an indexer.
func (k kinds) sparse() bool { return k.latent && k.index }

// These match the keys of a config.json, and the entries of its lists of layers.
var (
	ofChunks      = regexp.MustCompile(`attention_chunk_size|chunked_attention`).MatchString
	ofWindows     = regexp.MustCompile(`sliding_window|sliding_attention`).MatchString
	ofState       = regexp.MustCompile(`mamba|ssm|linear_(att|conv|key|num|value)`).MatchString
	ofIndex       = regexp.MustCompile(`^index(er)?_|^dsa_config$`).MatchString
	ofCompression = regexp.MustCompile(`compress_rat|compressed_`).MatchString
)

// kinds returns the kinds of cache that the configuration names. It may have others.
func (c config) kinds() kinds {
	k := kinds{latent: c.size("kv_lora_rank") > 0}
	for _, word := range c.unusual() {
		k.chunked = k.chunked || ofChunks(word)
		k.window = k.window || k.chunked || ofWindows(word)
		k.state = k.state || ofState(word)
		k.index = k.index || ofIndex(word)
		k.compressed = k.compressed || ofCompression(word)
	}
	return k
}

// relatives maps classes to built-in models, where the model_type does not show the ID.
var relatives = []struct{ class, id string }{{"kimik31", kimiK31}, {"glm5next", "glm-5.3-flash"}, {"mimov2", "mimo-v2-flash"}}

// likeModels returns the built-in models that have the same kinds of cache as a configuration, or all if that tells nothing.
// If some of those have its model_type, it returns only them, and reports so.
func likeModels(c config) (like []kv.Model, related bool) {
	for _, r := range relatives {
		if c.hasClass(r.class) {
			m, _ := kv.LookupModel(r.id)
			return []kv.Model{m}, true
		}
	}
	k := c.kinds()
	like = slices.DeleteFunc(kv.Models(), func(m kv.Model) bool { return traitsOf(m, true).kinds != k })
	if len(like) == 0 || k == (kinds{latent: k.latent}) {
		return kv.Models(), false
	}
	name, _ := c["model_type"].(string)
	name = besideType.ReplaceAllString(name, "")
	ofType := slices.DeleteFunc(slices.Clone(like), func(m kv.Model) bool { return !strings.HasPrefix(besideType.ReplaceAllString(m.ID, ""), name) })
	if name == "" || len(ofType) == 0 {
		return like, false
	}
	return ofType, true
}

// besideType matches what differs between a model_type and the start of a model's ID, as in qwen3_5_moe_text and qwen3.5-397b.
var besideType = regexp.MustCompile(`_text$|_moe|[-_.]`)

// builtInOf returns the built-in model with a configuration's type, kinds of cache, layers and heads.
func builtInOf(c config, attention []kv.Component) (kv.Model, bool) {
	like, related := likeModels(c)
	if !related || len(attention) == 0 {
		return kv.Model{}, false
	}
	for _, m := range like {
		layers := 0
		for _, part := range m.Components {
			if !part.Optional {
				layers = max(layers, slices.Max(part.Layers)+1)
			}
		}
		if layers == len(attention[0].Layers) && traitsOf(m, true).heads == attention[0].Heads {
			return m, true
		}
	}
	return kv.Model{}, false
}
