package servers

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// ofPinned holds the refusals of vLLM 0.31. Dynamo pins that version, but many of its images have a later one.
var ofPinned = []refusal{
	{"swa-bounded-replay", replaysWindows, "--no-swa-bounded-replay: that version would compute a loaded window again"},
	{"mamba-cache-mode", cachesAllStates, "align: that version's prefix cache would offer states that a load does not bring"},
	{"enable-return-routed-experts", nil, "it off: that version lacks the experts of loaded tokens"},
}

// refusedByPinned lists what keeps two workers of Dynamo apart only if they run vLLM 0.31.
func refusedByPinned(p, d *server) (open []string) {
	const whether = "whether Dynamo runs the vLLM 0.31 that it pins. Then "
	if !ofDynamo(p) && !ofDynamo(d) {
		return nil
	}
	for _, s := range slices.DeleteFunc([]*server{p, d}, func(s *server) bool { return !ofDynamo(s) }) {
		for _, r := range s.refusedBy(ofPinned) {
			open = append(open, whether+"a server does not start. At "+r.Text)
		}
	}
	if strings.HasPrefix(p.lineage, "deepseek-v4.1") && tensorRanks(p) != tensorRanks(d) { // that version does not mark the compressor's ring as replicated
		open = append(open, fmt.Sprintf("%sboth sides must agree in --tensor-parallel-size: prefill has %d, decode %d", whether, tensorRanks(p), tensorRanks(d)))
	}
	return open
}

// hasPinnedDefault reports whether a server's block size is 16 on vLLM 0.31, and 64 on the newest.
func hasPinnedDefault(s *server) bool {
	return ofDynamo(s) && s.values["block-size"] == "" && !s.latent && !s.compressed && !s.index && !s.ownPages && !s.gpu.amd()
}

// dependsOnDefaultBlock reports whether the version of vLLM decides if two block sizes that must be equal are so.
func dependsOnDefaultBlock(p, d *server) bool {
	ours, theirs := comparedBlock(p), comparedBlock(d)
	return (vllmWindows(p) || vllmOpaque(p)) && ours != theirs && mayBeEqual(ours, theirs) && (hasPinnedDefault(p) || hasPinnedDefault(d))
}

// ofDynamo reports whether the server is a worker of Dynamo.
func ofDynamo(s *server) bool { return s.values["launcher"] == "dynamo.vllm" }

// replaysWindows reports whether vLLM 0.31 keeps the model's windows out of its prefix cache.
func replaysWindows(s *server) bool {
	return strings.HasPrefix(s.lineage, "deepseek-v4.1") && s.values["swa-bounded-replay"] != "false" &&
		!s.gpu.amd() && s.values["$VLLM_USE_V2_MODEL_RUNNER"] != "0"
}

// withMamba matches the models for which vLLM 0.31 can keep a state in every block. For others, it falls back to align.
var withMamba = regexp.MustCompile(`^(nemotron|falcon-h1|jamba|mamba)`)

// cachesAllStates reports whether vLLM 0.31 keeps a state in every block.
func cachesAllStates(s *server) bool {
	return s.values["mamba-cache-mode"] == "all" && s.values["enable-prefix-caching"] != "false" && withMamba.MatchString(s.lineage)
}
