package servers

import (
	"cmp"
	"slices"
	"strings"

	"kvferry/kv"
)

const ownConnector, ownModule = "KVFerryConnector", "kvferry.vllm"

// nested is the name under which values has KVFerry's entry in the list of a MultiConnector.
const nested = "kv-transfer-config.connectors"

const wantedRoles = "kv_producer at prefill and kv_consumer at decode, or kv_both"

// hasWrongRole reports whether a connector's configuration has another role than its side. A whole command with KVFerry must name one.
func hasWrongRole(s *server, config string) bool {
	role := s.given(config+".kv-role", "")
	if role == "" {
		return s.whole && vllmConnector(s) == own
	}
	ofSide := map[kv.Side]string{kv.Prefill: "kv_producer", kv.Decode: "kv_consumer"}[s.side]
	return role != "kv_both" && role != ofSide && !expansion.MatchString(role)
}

// transferMentions also finds a word in the list of a MultiConnector.
func transferMentions(s *server, word string) bool {
	apart := func(r rune) bool { return strings.ContainsRune(" :=[]", r) }
	return slices.Contains(strings.FieldsFunc(s.under("kv-transfer-config", anyKey), apart), word)
}

// vllmConnector goes by the module, which vLLM prefers to its own connector of the same name.
func vllmConnector(s *server) string {
	if transferMentions(s, ownModule) {
		return own
	}
	return s.values["kv-transfer-config.kv-connector"]
}

func inMultiConnector(s *server) bool {
	return s.values["kv-transfer-config.kv-connector"] == "MultiConnector"
}

// inPdConnector reports whether the connectors are in the wrapper of Dynamo's recipes for stores, which tests their classes.
func inPdConnector(s *server) bool {
	return s.values["kv-transfer-config.kv-connector"] == "PdConnector"
}

// hasWrongName reports whether KVFerry's module is asked for a name that it lacks, or that Dynamo refuses.
func hasWrongName(s *server) bool {
	name := s.values["kv-transfer-config.kv-connector"]
	works := name == "NixlConnector" || name == ownConnector && !ofDynamo(s)
	return s.values["kv-transfer-config.kv-connector-module-path"] == ownModule && !works
}

// ownSetting returns a key of KVFerry's configuration, which may be an entry of a MultiConnector.
func ownSetting(s *server, key string) string {
	return s.values[cmp.Or(only(inMultiConnector(s), nested), "kv-transfer-config")+"."+key]
}

// hasNixlName reports whether KVFerry runs under the name NixlConnector, for which vLLM has special cases. Dynamo takes no other.
func hasNixlName(s *server) bool {
	return ofDynamo(s) || vllmConnector(s) == own && ownSetting(s, "kv-connector") == "NixlConnector"
}

// needsNixlName reports whether vLLM tests the connector's name for this model or draft.
func needsNixlName(s *server) bool { return s.lineage == step5 || s.draft == "dfly" }

func lacksNixlName(s *server) bool {
	return needsNixlName(s) && ownSetting(s, "kv-connector") != "NixlConnector" || s.draft == "dfly" && inMultiConnector(s)
}

// decodesWithoutKVFerry reports whether a server asks for kernels that vLLM allows only with a list of its own connectors.
func decodesWithoutKVFerry(s *server) bool {
	hasList := s.gpu.amd() && strings.HasPrefix(s.lineage, "kimi-k3") || !s.gpu.amd() && strings.HasPrefix(s.lineage, "minimax-m3")
	return hasList && strings.Contains(s.values["additional-config"], "latency_specialized")
}

// extraSetting returns a key of KVFerry's kv_connector_extra_config.
func extraSetting(s *server, key string) string {
	return ownSetting(s, "kv-connector-extra-config."+strings.ReplaceAll(key, "_", "-"))
}

// needsCanonicalKV reports whether only AITER's kernels read the cache. vLLM takes those only if the connector has canonical_kv.
func needsCanonicalKV(s *server) bool {
	return s.compressed && s.gpu == cdna4 && s.values["kv-cache-dtype"] == "fp8_e4m3"
}

// mayClaimCanonicalKV also looks into a MultiConnector that does not have KVFerry yet.
func mayClaimCanonicalKV(s *server) bool {
	inOtherEntry := vllmConnector(s) != own && inMultiConnector(s) && transferMentions(s, "canonical_kv")
	return mayBeEqual(extraSetting(s, "canonical_kv"), "true") || inOtherEntry
}

// recomputesBesideLMCache reports whether a server has the policy recompute, and a store that keeps the blocks of a failed load.
func recomputesBesideLMCache(s *server) bool {
	hasStore := transferMentions(s, "LMCacheMPConnector") || transferMentions(s, "LMCacheMPConnectorUpstream")
	isOutermost := strings.HasPrefix(s.values["kv-transfer-config.kv-connector"], "LMCacheMPConnector")
	return hasStore && !isOutermost && s.values["kv-transfer-config.kv-load-failure-policy"] == "recompute"
}

// ignoredKey returns the warning for a key of kv_connector_extra_config that asks for something that KVFerry does not do.
func ignoredKey(key string, asks func(value string) bool, effect string) doubt {
	applies := onEither(func(s *server) bool { return asks(extraSetting(s, key)) })
	return doubt{key + " of --kv-transfer-config", applies, key + " has no effect with KVFerry: " + effect}
}

// isSet reports whether Python takes a value of JSON for true.
func isSet(value string) bool { return value != "" && value != "false" && value != "0" }
