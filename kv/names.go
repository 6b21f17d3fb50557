package kv

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var (
	// tuned matches the words that model hubs add to the names of fine-tuned or dated weights.
	tuned = regexp.MustCompile(`^(instruct|chat|it|pt|base|hf|thinking|exp|original|terminus|speciale|preview|[0-9]{4}|[0-9]{6}|[0-9]{8}|[0-9]+k)$`)

	// quantized matches the words that describe how the weights are quantized. These words do not
	// determine the cache type, which is an engine setting.
	quantized = regexp.MustCompile(`^(quantized|(bf|fp|mxfp|nvfp|int|nf)[0-9]+|w[0-9]+a(fp)?[0-9]+|awq|gptq|gguf|bnb|qat|autoround|[0-9]+bit)$`)

	// manner matches the words that may follow a quantization word (see quantized). The matched words
	// name the scaling method (such as block or channel), the presence of cache scales (kv), or a
	// release (v2).
	manner = regexp.MustCompile(`^(dynamic|static|block|channel|kv|v[0-9]+)$`)

	// beforeWord matches a dot before a letter, as in "quantized.w8a8", but not a dot within a
	// number.
	beforeWord = regexp.MustCompile(`\.([a-z])`)
)

// makers lists the vendor prefixes that hubs add to model names.
var makers = []string{"meta", "nvidia", "ai21", "openai"}

// version matches the suffix that identifies the release of the weights in some names.
var version = regexp.MustCompile(`^v[0-9]+\.[0-9]+$`)

// active matches the word that counts a model's active parameters, which people leave out.
var active = regexp.MustCompile(`-a[0-9]+b$`)

// shortNames maps other names in common use to IDs. A model's size is left out only where its family has one size.
var shortNames = map[string]string{
	"deepseek-v3/r1":   "deepseek-v3",
	"deepseek-v4.1":    "deepseek-v4.1-flash",
	"k-exaone-2.0":     "k-exaone-2.0-750b-a37b",
	"kimi-k3.1":        "kimi-k3.1-pro",
	"kimi-linear":      "kimi-linear-48b-a3b",
	"llama-4-maverick": "llama-4-maverick-17b-128e",
	"nemotron-3-nano":  "nemotron-3-nano-30b-a3b",
	"nemotron-3-super": "nemotron-3-super-120b-a12b",
	"nemotron-3-ultra": "nemotron-3-ultra-550b-a55b",
	"qwen4":            "qwen3.8-flash-next",
}

// LookupModel finds a model by its ID, ignoring case, or by its name on a model hub. A hub name may
// include an organisation and words such as Instruct or FP8. Only an exact ID, such as
// deepseek-v3.2-fp8, selects a cache type. Any other name returns the model with its usual cache
// type.
func LookupModel(name string) (Model, bool) {
	models := Models()
	find := func(same func(id string) bool) (Model, bool) {
		n := slices.IndexFunc(models, func(m Model) bool { return same(m.ID) })
		if n < 0 {
			return Model{}, false
		}
		return models[n], true
	}
	name = strings.ToLower(strings.TrimSpace(name))
	if m, ok := find(func(id string) bool { return id == name }); ok {
		return m, ok
	}
	name = strings.Trim(name, " /")
	words := modelWords(name[strings.LastIndex(name, "/")+1:])
	// Models lists each model before its variants with other cache types, so that the first match
	// has the usual cache type.
	if m, ok := find(func(id string) bool { return slices.Equal(modelWords(id), words) }); ok {
		return m, ok
	}
	short := strings.Join(words, "-")
	known := cmp.Or(shortNames[short], shortNames[strings.Join(modelWords(name), "-")])
	if m, ok := find(func(id string) bool { return id == known || active.ReplaceAllString(id, "") == short }); ok {
		return m, ok
	}
	if last := len(words) - 1; last > 0 && version.MatchString(words[last]) {
		return find(func(id string) bool { return slices.Equal(modelWords(id), words[:last]) })
	}
	return Model{}, false
}

// modelWords returns the words of a name that identify the model. Unknown words are kept, because
// such words may indicate a different cache, such as the cache of a distilled or a draft model.
func modelWords(name string) []string {
	words := strings.FieldsFunc(beforeWord.ReplaceAllString(name, "-$1"), func(r rune) bool { return r == '-' || r == '_' || r == ' ' })
	if len(words) > 0 && slices.Contains(makers, words[0]) {
		words = words[1:]
	}
	goesOn := false // whether the previous word describes quantization
	return slices.DeleteFunc(words, func(word string) bool {
		goesOn = quantized.MatchString(word) || goesOn && manner.MatchString(word)
		return goesOn || tuned.MatchString(word)
	})
}

// CachedIn returns a copy of the model whose keys, values and latents have element type t. CachedIn
// converts only the Paged components of type BF16 or F16. Some models, such as deepseek-v3.2-fp8,
// have no such component, because they already pack fp8 and other types into one row. For those
// models, any t other than FP8E4M3 is an error. CachedIn also returns an error if the engines' layout
// of a component in type t is unknown.
func (m Model) CachedIn(t DType) (Model, error) {
	m.Components = cloneComponents(m.Components)
	sparse := slices.ContainsFunc(m.Components, func(c Component) bool { return c.Name == "index.k" })
	changed := false
	for i := range m.Components {
		c := &m.Components[i]
		if c.Kind != Paged || c.DType != BF16 && c.DType != F16 {
			continue
		}
		changed = true
		name := strings.TrimPrefix(c.Name, "draft.")
		switch {
		case t.Bytes() == c.DType.Bytes():
			c.DType = t
		case name == "latent" && sparse && t == FP8E4M3:
			c.HeadBytes, c.DType = packedLatentBytes-((512+64)*BF16.Bytes()-c.HeadBytes), UINT8 // less if there is no rotated key
		case name == "latent" && sparse, name == "index":
			// Kernels pack latents only in fp8_e4m3, and engines differ in whether index keys use
			// the cache's element type.
			return Model{}, fmt.Errorf("the layout of `%s` of %s in %v is not known here: describe the components in a file", c.Name, m.ID, t)
		default:
			c.HeadBytes, c.DType = c.HeadBytes/c.DType.Bytes()*t.Bytes(), t
		}
	}
	if !changed && t != FP8E4M3 { // rows that mix types are mostly FP8E4M3 already
		return Model{}, fmt.Errorf("%s caches rows of fp8 mixed with other types, so its cache type cannot be %v: leave dtype out", m.ID, t)
	}
	return m, nil
}

// DefaultPage returns the default page size in tokens. The size is 16, raised if necessary to meet
// two requirements. A page must hold a whole number of rows of every component. A page must also
// hold at least two rows of the component with the largest RowTokens.
func (m *Model) DefaultPage() uint32 {
	page := uint32(16)
	for i := range m.Components {
		if q := m.Components[i].rowTokens(); q > 1 {
			page = max(page/gcd(page, q)*q, 2*q)
		}
	}
	return page
}
