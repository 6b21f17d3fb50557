package servers

import (
	"regexp"
	"strings"
)

// These are the lineages that have rules of their own.
const (
	kimiK31       = "kimi-k3.1-pro"
	miniMaxM31    = "minimax-m3.1"
	mistralLarge4 = "mistral-large-4"
	nemotron4     = "nemotron-4"
	step5         = "step-5"
	inkling       = "inkling"
)

// outline is a model whose kinds of cache the engines' sources show, but not their sizes. So it is not among kv.Models.
type outline struct {
	traits
	hasName   func(name string) bool
	hasConfig func(config) bool
}

const onlyOutlined = "the kinds of its cache are built in, but their sizes are unknown"

var outlines = []outline{
	{traits{lineage: mistralLarge4, kinds: kinds{latent: true, index: true}, full: true, heads: 1},
		named(`mistral-large-4(-1t(-a52b)?)?`), ofClass("mistrallarge4")},
	{traits{lineage: miniMaxM31, kinds: kinds{index: true}, full: true},
		named(`minimax-m3\.1(-flash)?`), isMiniMaxM31},
	{traits{lineage: step5, kinds: kinds{window: true, index: true}, full: true, ownPages: true},
		named(`step-5`), ofClass("step5")},
	{traits{lineage: inkling, kinds: kinds{window: true}, full: true, ownPages: true},
		named(`inkling(-small)?`), ofClass("inkling")},
	{traits{lineage: nemotron4, kinds: kinds{state: true, index: true}, full: true, ownPages: true},
		func(string) bool { return false }, ofClass("nemotron4")}, // an older model with plain attention has the same name
}

// named returns a test for a model's name, which may end in words for its tuning and its quantized weights.
func named(pattern string) func(string) bool {
	return regexp.MustCompile(`(?i)^` + pattern + `([- ](instruct|preview|quark|(nv|mx)?fp[48]|bf16|dynamic|block))*$`).MatchString
}

func ofClass(class string) func(config) bool {
	return func(c config) bool { return c.hasClass(class) }
}

// isMiniMaxM31 tells the model from MiniMax-M3 as SGLang does, because both have one class.
func isMiniMaxM31(c config) bool {
	quantization, _ := c["quantization_config"].(map[string]any)
	algorithm, _ := quantization["moe_quant_algo"].(string)
	return c.hasClass("minimaxm3") && strings.EqualFold(algorithm, "nvfp4")
}

// outlineOf returns the traits of an outlined model, or none. The name counts only without a configuration.
func outlineOf(name string, c config) traits {
	for _, o := range outlines {
		if c == nil && o.hasName(baseName(name)) || o.hasConfig(c) {
			return o.traits
		}
	}
	return traits{}
}
