package kv

// Models returns the built-in models, which are derived from their published configurations. The
// caller owns the result. Each model has its usual cache element type, unless its ID names another
// type: see CachedIn.
func Models() []Model {
	var out []Model
	for _, family := range [][]Model{headModels(), windowModels(), latentModels(), compressedModels(), stateModels()} {
		for _, m := range family {
			out = append(out, m)
			for _, name := range sameCache[m.ID] {
				out = append(out, Model{ID: name, Components: cloneComponents(m.Components)})
			}
		}
	}
	return out
}

// sameCache maps a model's ID to the IDs of other models with the same cache components. These
// models are distinct and cannot be paired, because their weights differ.
var sameCache = map[string][]string{
	"llama-3.1-70b": {"llama-3.3-70b"},
	"glm-4.5":       {"glm-4.6", "glm-4.7"},
	"minimax-m2":    {"minimax-m2.5", "minimax-m2.7"},
	"deepseek-v3":   {"deepseek-r1", "deepseek-v3.1"},
	"kimi-k2":       {"kimi-k2.5", "kimi-k2.6"},
	"glm-5":         {"glm-5.1"},
}

// TokenBytes returns the bytes that each token permanently adds to a request. TokenBytes counts the
// components that keep all tokens, and divides a compressed row among the row's tokens. The result
// excludes windows and state, which do not grow, and optional components, which belong to a draft
// model. The result is exact if each RowTokens is a power of two.
func (m *Model) TokenBytes() float64 {
	n := 0.0
	for i := range m.Components {
		c := &m.Components[i]
		if c.Kind == Paged && c.Window == 0 && !c.Optional {
			n += float64(c.rowBytes()) / float64(c.rowTokens())
		}
	}
	return n
}

// RequestBytes returns the bytes that a request of the given length occupies in the whole model,
// each byte counted once: all complete rows, the incomplete last row if OpenRow is set, the last
// tokens of the windows (not the rest of the windows' pages), and the state. Optional components are
// not counted.
func (m *Model) RequestBytes(length uint64) uint64 {
	n := uint64(0)
	for i := range m.Components {
		c := &m.Components[i]
		if c.Optional {
			continue
		}
		q := uint64(c.rowTokens())
		switch {
		case c.Kind == Slot && c.needed(length):
			n += uint64(c.slotRows()) * c.rowBytes()
		case c.Kind == Paged && c.FirstKept(length) < length:
			n += (c.rowsOf(length) - c.FirstKept(length)/q) * c.rowBytes()
		}
	}
	return n
}

// rowBytes returns the size of one row of the component, summed over all the component's layers and
// heads.
func (c *Component) rowBytes() uint64 {
	return uint64(len(c.Layers)) * uint64(c.Heads) * c.HeadBytes
}
