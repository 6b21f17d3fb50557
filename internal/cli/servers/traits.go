package servers

import (
	"strings"

	"kvferry/kv"
)

// traits says which kinds of cache a model has.
type traits struct {
	latent       bool // latents instead of keys and values
	full, window bool // some layers keep all tokens; some keep only the last
	state        bool // of Mamba or linear attention
	index        bool // keys of an indexer
	pooled       bool // the indexer has one key for several tokens
	compressed   bool // DeepSeek-V4
	heads        int  // the most heads of a component with pages
	drafts       int  // layers of the model's own draft
}

func traitsOf(m kv.Model) (t traits) {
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
			t.compressed = t.compressed || c.RowTokens > 1
			t.heads = max(t.heads, c.Heads)
		}
	}
	return t
}

// sparse reports whether the model has DeepSeek's sparse attention: latents with an indexer.
func (t traits) sparse() bool { return t.latent && t.index }
