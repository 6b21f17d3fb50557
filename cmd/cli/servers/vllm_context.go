package servers

import (
	"cmp"
	"fmt"
	"math/bits"
	"strings"

	"kvferry/kv"
)

// These are the flags of context parallelism.
const (
	pcpFlag        = "prefill-context-parallel-size"
	dcpFlag        = "decode-context-parallel-size"
	interleaveFlag = "cp-kv-cache-interleave-size"

	oldInterleaveFlag = "dcp-kv-cache-interleave-size"
)

func pcp(s *server) int { return s.count(pcpFlag) }

// tensorRanks returns the --tensor-parallel-size. A server's tp also counts the ranks of prefill context parallelism.
func tensorRanks(s *server) int { return s.count("tensor-parallel-size") }

// onlyProduces reports whether a server may have the role kv_producer.
func onlyProduces(s *server) bool {
	return s.side == kv.Prefill && ownSetting(s, "kv-role") != "kv_both"
}

// mixesTurns reports whether both kinds of context parallelism are on, with other ranks taking turns than those of prefill's.
func mixesTurns(s *server) bool {
	return pcp(s) > 1 && s.dcp > 1 && (s.dcp != pcp(s) || tensorRanks(s) > 1)
}

// hasBothContexts reports whether both kinds of context parallelism are on, with sizes and a model that allow it.
func hasBothContexts(s *server) bool { return pcp(s) > 1 && s.dcp > 1 && !mixesTurns(s) && s.sparse() }

// lacksAllGather reports whether a server with both kinds of context parallelism has another --dcp-comm-backend than ag_rs.
func lacksAllGather(s *server) bool {
	isGLM5 := strings.HasPrefix(s.lineage, "glm-5") && !s.state // GLM-5.3-Flash is another architecture
	return hasBothContexts(s) && !mayBeEqual(cmp.Or(s.values["dcp-comm-backend"], only(isGLM5, "a2a"), "ag_rs"), "ag_rs")
}

// mayLackPCP reports whether vLLM's model runner or kernels may reject prefill context parallelism that KVFerry allows.
func mayLackPCP(s *server) bool { return s.compressed || s.latent && s.state }

const layoutVariable = "VLLM_KV_CACHE_LAYOUT"

func givenLayout(s *server) string { return s.values["$"+layoutVariable] }

// hasBlocksOutermost reports whether a server with a draft has such a layout. vLLM chooses one under decode context parallelism.
func hasBlocksOutermost(s *server) bool { return s.dcp > 1 || strings.HasPrefix(givenLayout(s), "B") }

// mayGroupDraftsApart reports whether only one side may keep a draft's windows in a cache group of their own. vLLM does
// that in a layout with blocks outermost, unless the model has state.
func mayGroupDraftsApart(p, d *server) bool {
	return p.draft != "" && p.draft != "mtp" && !p.state && hasBlocksOutermost(p) != hasBlocksOutermost(d)
}

// groupsDraftsApart reports whether that is certain. Only Mistral Large 4's DSpark draft is known to have a window.
func groupsDraftsApart(p, d *server) bool {
	hasWindow := p.lineage == mistralLarge4 && p.draft == "dspark" && d.draft == "dspark"
	return hasWindow && mayGroupDraftsApart(p, d) && hasKnownGroups(p) && hasKnownGroups(d)
}

// hasKnownGroups reports whether a command shows how vLLM groups a draft's layers. It does not if it hides the layout,
// or names another than vLLM would choose under decode context parallelism.
func hasKnownGroups(s *server) bool {
	if s.dcp > 1 && givenLayout(s) == "" {
		return true
	}
	return !s.hides(layoutVariable) && (s.dcp == 1 || strings.HasPrefix(givenLayout(s), "B"))
}

// unlikeDraftGroups refuses two servers of which only one keeps the draft's window in a cache group of its own.
func unlikeDraftGroups(p, d *server) []kv.Reason {
	if !groupsDraftsApart(p, d) {
		return nil
	}
	apart := p
	if hasBlocksOutermost(d) {
		apart = d
	}
	const advice = "both sides must group the draft's layers alike: only %v keeps the window of this model's draft apart, " +
		"because of its --%s or its layout. Give both sides %s=BLHNC"
	return []kv.Reason{{Field: layoutVariable, Prefill: cmp.Or(givenLayout(p), "not set"), Decode: cmp.Or(givenLayout(d), "not set"),
		Text: fmt.Sprintf(advice, apart.side, dcpFlag, layoutVariable)}}
}

// breaksNixlsRule reports whether vLLM refuses the ranks of decode context parallelism because of the connector's name.
func breaksNixlsRule(s *server) bool {
	return hasNixlName(s) && s.dcp > 1 && pcp(s) == 1 && (s.dcp != s.tp || !s.latent && !s.compressed)
}

// givenInterleave returns the tokens that a rank keeps before the next one does, or 0 if vLLM chooses them. It then takes
// the block size, and the plug-in replaces that with 1 where it would not work.
func givenInterleave(s *server) int {
	if s.values[interleaveFlag] == "" && hasNixlName(s) {
		return 0
	}
	return s.count(interleaveFlag)
}

// applyOldInterleave lets the older flag override the interleave if it is above 1, as vLLM does. It does not turn off
// vLLM's own choice. An interleave that is no power of two stays, because the plug-in may refuse it before the override.
func applyOldInterleave(s *server) {
	if s.count(oldInterleaveFlag) > 1 && givenInterleave(s) != 0 && !hasOddInterleave(s) {
		s.values[interleaveFlag] = s.values[oldInterleaveFlag]
	}
}

// mayKeepOddInterleave reports whether vLLM may choose an interleave that is no power of two before it loads the plug-in.
// With VLLM_KV_CACHE_LAYOUT, it need not ask the connector for a layout first.
func mayKeepOddInterleave(s *server) bool {
	mayBeOdd := s.state || isOddTurn(s, s.page)
	return s.dcp > 1 && givenInterleave(s) == 0 && !vllmOpaque(s) && mayBeOdd && givenLayout(s) != ""
}

// turnsWithinBlocks reports whether a cache that moves by rows has a given interleave, which must divide the block size.
func turnsWithinBlocks(s *server) bool {
	return s.dcp > 1 && givenInterleave(s) > 1 && !vllmOpaque(s) && !hasOddInterleave(s)
}

// hasStripes reports whether each rank's blocks hold every n-th token, and so go whole to the rank with the same turn.
func hasStripes(s *server) bool {
	return s.dcp > 1 && givenInterleave(s) == 1 && vllmOpaque(s) && !s.compressed
}

// cutsWholeBlocks reports whether the ranks take turns within blocks that can only move whole.
func cutsWholeBlocks(s *server) bool {
	isBlock := givenInterleave(s) == 0 || givenInterleave(s) == s.page && !s.state
	return s.dcp > 1 && vllmOpaque(s) && !s.compressed && !isBlock && !hasStripes(s) && !mayTurnByRaisedBlocks(s)
}

// mayTurnByRaisedBlocks reports whether the interleave may be the size of a whole block, which vLLM raises to hold a rank's state.
func mayTurnByRaisedBlocks(s *server) bool {
	isLarge := givenInterleave(s) > s.page || givenInterleave(s) == s.page && s.values["block-size"] != ""
	return s.dcp > 1 && vllmOpaque(s) && s.state && isLarge
}

func hasOddInterleave(s *server) bool { return isOddTurn(s, givenInterleave(s)) }

// isOddTurn reports whether the plug-in refuses an interleave because it is no power of two.
func isOddTurn(s *server, tokens int) bool {
	return s.dcp > 1 && !s.index && !hasPackedFormat(s) && bits.OnesCount(uint(tokens)) > 1
}

// unlikeStripes refuses two servers of which only one has stripes, or which have unlike numbers of them.
func unlikeStripes(p, d *server) []kv.Reason {
	stripes := func(s *server) string { return only(hasStripes(s), s.dcp) }
	if stripes(p) == stripes(d) {
		return nil
	}
	describe := func(s *server) string {
		interleave := cmp.Or(only(hasStripes(s), " with an interleave of 1"), only(s.dcp > 1, " with another interleave"))
		return fmt.Sprint(s.dcp, interleave)
	}
	const advice = "both sides must agree in --%s for a cache that moves in whole blocks, unless --%s is the block size: prefill has %s, decode %s"
	return []kv.Reason{{Field: spelled(dcpFlag), Prefill: describe(p), Decode: describe(d),
		Text: fmt.Sprintf(advice, dcpFlag, interleaveFlag, describe(p), describe(d))}}
}
