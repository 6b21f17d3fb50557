package servers

import (
	"slices"
	"strings"

	"kvferry/kv"
)

const dflash, ringVariable = "DFLASH", "SGLANG_ENABLE_DFLASH_DRAFT_KV_RING"

// hasDraftRing reports whether a server asks to keep its draft's window in a ring, in place of pages.
func hasDraftRing(s *server) bool {
	return s.draft == dflash && slices.Contains([]string{"1", "true", "yes", "y", "on"}, strings.ToLower(s.values["$"+ringVariable]))
}

// comparedRing returns whether a server has a ring, or "" for a decode server without a draft, which needs nothing of prefill's.
func comparedRing(s *server) string {
	return only(s.side == kv.Prefill || s.draft != "", hasDraftRing(s))
}

func mayHaveUnlikeRings(p, d *server) bool {
	const tokens = "speculative-num-draft-tokens"
	return hasDraftRing(p) && hasDraftRing(d) && (p.page != d.page || p.values[tokens] != d.values[tokens])
}
