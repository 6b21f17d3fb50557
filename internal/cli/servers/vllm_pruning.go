package servers

import "strconv"

const pruningFlag = "video-pruning-rate"

var namesQwen25VL = named(`qwen2\.5-vl-\d+b`)

// refusesPruning reports whether a server decodes pruned videos of Qwen2.5-VL. The model's name counts only without a configuration.
func refusesPruning(s *server) bool {
	rate, _ := strconv.ParseFloat(s.values[pruningFlag], 64)
	isQwen25VL := s.config.hasClass("qwen25vlforconditionalgeneration") || s.config == nil && namesQwen25VL(baseName(s.name))
	return rate > 0 && !onlyProduces(s) && isQwen25VL
}

// mayRefusePruning reports whether that depends on vLLM's version, on its class for the model, or on a rate that is a variable.
func mayRefusePruning(s *server) bool {
	rate, err := strconv.ParseFloat(s.given(pruningFlag, "0"), 64)
	return (rate > 0 || err != nil) && !onlyProduces(s) && !refusesPruning(s)
}
