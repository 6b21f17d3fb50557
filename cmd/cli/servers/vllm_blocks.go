package servers

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"kvferry/kv"
)

// hasPackedFormat reports whether the plug-in does not know the rows of the cache's type.
func hasPackedFormat(s *server) bool {
	plain := []string{"auto", "bfloat16", "float16", "fp8", "fp8_e4m3", "fp8_e5m2"}
	return !slices.Contains(plain, s.given("kv-cache-dtype", "auto"))
}

// vllmOpaque reports whether a part of the cache moves in whole blocks, because the plug-in does not know its rows.
func vllmOpaque(s *server) bool {
	return s.index || s.compressed || s.ownPages || shuffled(s) || hasPackedFormat(s)
}

// vllmWindows reports whether the server frees the tokens before a sliding window. Llama 4 has chunks instead.
func vllmWindows(s *server) bool {
	return s.window && !s.chunked && !(s.full && s.on("disable-hybrid-kv-cache-manager"))
}

// vllmBlock returns the block size. vLLM raises it for a model with state, where it may differ between the sides.
func vllmBlock(s *server) int {
	switch {
	case s.values["block-size"] != "":
		return s.count("block-size")
	case s.compressed:
		return 256
	case s.index && !s.latent:
		return 128
	}
	return 64
}

// hasKnownBlock reports whether vLLM keeps the size that vllmBlock returns, for a cache that moves by rows.
func hasKnownBlock(s *server) bool {
	mayRaise := s.state || s.values["kv-cache-dtype-skip-layers"] != ""
	hasUsualDefault := !s.gpu.amd() && !ofDynamo(s) && s.given("attention-backend", "") == ""
	return !mayRaise && (s.values["block-size"] != "" || hasUsualDefault)
}

// comparedBlock returns the block size, unless the model, the card or the version of vLLM decides it.
func comparedBlock(s *server) string {
	switch {
	case s.values["block-size"] != "":
	case s.ownPages:
		return "the model's default"
	case s.state && s.index:
		return guess(strconv.Itoa(s.page), "the larger size that vLLM derives from the state")
	case s.gpu.amd() && !s.index:
		return "the default of " + strings.ToUpper(s.given("attention-backend", "AMD"))
	case hasPinnedDefault(s):
		return guess("16", "64")
	}
	return strconv.Itoa(s.page)
}

// shapingTP returns the number of ranks if it decides the bytes of a whole block, or "".
func shapingTP(s *server) string {
	hasNVFP4Heads := strings.HasPrefix(s.format, "nvfp4") && !s.latent && !s.compressed
	switch {
	case s.lineage == kimiK31: // see unlikeDerivedBlocks
		return ""
	case s.lineage == miniMaxM31 && hasNVFP4Heads && s.gpu.amd():
		return guess(strconv.Itoa(tensorRanks(s)), "blocks that fit any size")
	case s.lineage == miniMaxM31 && hasNVFP4Heads: // its kernels keep each head's bytes together
		return ""
	}
	return only(s.ownPages || vllmOpaque(s) && s.state || hasNVFP4Heads || shuffled(s) && !s.latent, tensorRanks(s))
}

// unlikeDerivedBlocks refuses Kimi-K3.1 if vLLM derives each side's block size from a rank's share of the state.
func unlikeDerivedBlocks(p, d *server) []kv.Reason {
	derives := p.values["block-size"] == "" || d.values["block-size"] == ""
	isRefusedByFact := p.page != d.page
	if p.lineage != kimiK31 || tensorRanks(p) == tensorRanks(d) || !derives || isRefusedByFact {
		return nil
	}
	const advice = "both sides must have the same --block-size: vLLM derives different ones from --tensor-parallel-size %d at prefill and %d at decode. " +
		"Give both the larger one, which vLLM logs after \"Setting attention block size\". Its recipes give 11264 to a single rank"
	return []kv.Reason{{Field: "--block-size", Prefill: p.given("block-size", "not set"), Decode: d.given("block-size", "not set"),
		Text: fmt.Sprintf(advice, tensorRanks(p), tensorRanks(d))}}
}

// mayRaiseBlocksApart reports whether vLLM may raise the sides' whole blocks to unlike sizes, so that each holds a rank's state.
func mayRaiseBlocksApart(p, d *server) bool {
	isGiven := p.values["block-size"] != "" && p.values["block-size"] == d.values["block-size"]
	unlikeShares := p.lineage == kimiK31 && isGiven && tensorRanks(p) != tensorRanks(d)
	unlikeStates := p.values["spec-tokens"] != d.values["spec-tokens"]
	return p.state && vllmOpaque(p) && (unlikeShares || unlikeStates)
}
