package servers

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
)

// longRoPE is what decides how vLLM rotates keys with LongRoPE; see long_rope in python/kvferry/vllm/worker/described.py.
// It is zero for any other model.
type longRoPE struct {
	original, extended int  // the model's lengths
	limit              int  // the server's; 0 if the command hides it
	twoTables          bool // the long factors or their scale differ from the short ones
	ownScales          bool // the configuration has the scales, so vLLM does not derive them from the lengths
}

func longRoPEOf(s *server) longRoPE {
	kind := cmp.Or(s.ropeSetting("rope_type"), s.ropeSetting("type"))
	isOldName := kind == "su" || kind == "yarn" && s.ropeSetting("long_factor") != ""
	if kind != "longrope" && !isOldName {
		return longRoPE{}
	}
	const originalKey = "original_max_position_embeddings"
	outer, extended := tokens(s.setting(originalKey)), tokens(s.setting("max_position_embeddings"))
	differ := func(key string) bool { return s.ropeSetting("short_"+key) != s.ropeSetting("long_"+key) }
	return longRoPE{
		original:  cmp.Or(outer, tokens(s.ropeSetting(originalKey)), extended),
		extended:  extended,
		limit:     vllmLimit(s, cmp.Or(outer, extended)),
		twoTables: differ("factor") || differ("mscale"),
		ownScales: s.ropeSetting("short_mscale") != "" && s.ropeSetting("long_mscale") != "",
	}
}

// longRoPEFactors returns which factors a server takes.
func longRoPEFactors(s *server) string {
	r := longRoPEOf(s)
	short, long := fmt.Sprintf("at most %d", r.original), fmt.Sprintf("above %d", r.original)
	switch {
	case !r.twoTables || r.original == 0:
		return ""
	case r.limit == 0:
		return guess(short, long)
	case r.limit > r.original:
		return long
	}
	return short
}

// longRoPEScale returns the length from which a server derives its scale. Up to the original length, the scale is 1.
func longRoPEScale(s *server) string {
	r := longRoPEOf(s)
	return only(r.extended > 0 && !r.ownScales, max(r.extended, r.original))
}

// vllmLimit returns the --max-model-len with which vLLM builds the model, or 0 if the command hides it.
func vllmLimit(s *server, byDefault int) int {
	switch given := s.values["max-model-len"]; {
	case given == "" && s.on(moreFlags):
		return 0
	case given == "", given == "-1", strings.EqualFold(given, "auto"):
		return byDefault
	default:
		return tokens(given)
	}
}

var withUnit = regexp.MustCompile(`^(\d[\d.e+]*)([kKmM]?)$`)

// tokens reads a length as vLLM does. It returns 0 for other text.
func tokens(text string) int {
	found := withUnit.FindStringSubmatch(text)
	if found == nil {
		return 0
	}
	n, _ := strconv.ParseFloat(found[1], 64)
	unit := map[string]float64{"": 1, "k": 1e3, "K": 1 << 10, "m": 1e6, "M": 1 << 20}[found[2]]
	return int(min(n*unit, math.MaxInt32))
}

// override returns the value that the command gives to a key of the language model's configuration, or "".
func (s *server) override(key string) string {
	key = strings.ReplaceAll(key, "_", "-")
	return cmp.Or(s.values["overrides.text-config."+key], s.values["overrides."+key])
}

// setting returns a key of the model's configuration after the overrides, or "".
func (s *server) setting(key string) string {
	return cmp.Or(s.override(key), only(s.config[key] != nil, s.config[key]))
}

// ropeSetting returns a key of the RoPE parameters after the overrides, or "".
func (s *server) ropeSetting(key string) string {
	inFile := func(name string) string {
		parameters, _ := s.config[name].(map[string]any)
		return only(parameters[key] != nil, parameters[key])
	}
	if s.under("overrides", ofRoPEParameters) != "" { // an override replaces them all
		return cmp.Or(s.override("rope_scaling."+key), s.override("rope_parameters."+key))
	}
	return cmp.Or(inFile("rope_scaling"), inFile("rope_parameters"))
}

var ofRoPEParameters = regexp.MustCompile(`^(text-config\.)?rope-(scaling|parameters)\.`)
