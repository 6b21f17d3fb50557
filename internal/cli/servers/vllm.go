package servers

import (
	"cmp"
	"math/bits"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"kvferry/kv"
)

var vllm = engine{
	name:          "vllm",
	instancePerDP: true,
	foreign:       "page-size tp-size dp-size pp-size speculative-algorithm model-path",
	flags: []flag{
		{names: "model"},
		{names: "served-model-name", kind: list},
		{names: "revision"},
		{names: "max-model-len"},
		{names: "overrides hf-overrides", kind: object},
		{names: "kv-transfer-config", kind: object},
		{names: "kv-transfer-config.kv-role"},
		{names: "kv-transfer-config.enable-kv-checksum", kind: toggle},
		{names: "tensor-parallel-size tp", kind: count},
		{names: "pipeline-parallel-size pp", kind: count},
		{names: "data-parallel-size dp", kind: count},
		{names: "decode-context-parallel-size dcp", kind: count},
		{names: "prefill-context-parallel-size pcp", kind: count},
		{names: "cp-kv-cache-interleave-size dcp-kv-cache-interleave-size", kind: count},
		{names: "nnodes n", kind: count},
		{names: "block-size", kind: count},
		{names: "dtype", kind: dtype},
		{names: "kv-cache-dtype", kind: dtype},
		{names: "kv-cache-dtype-skip-layers", kind: list},
		{names: "mamba-cache-dtype", kind: dtype},
		{names: "mamba-ssm-cache-dtype", kind: dtype},
		{names: "mamba-cache-mode"},
		{names: "enable-prefix-caching", kind: toggle},
		{names: "swa-bounded-replay", kind: toggle},
		{names: "enable-return-routed-experts", kind: toggle},
		{names: "attention-config ac", kind: object},
		{names: "attention-backend attention-config.backend"},
		{names: "attention-config.indexer-kv-dtype"},
		{names: "disable-hybrid-kv-cache-manager", kind: toggle},
		{names: "speculative-config sc", kind: object},
		{names: "spec-method speculative-config.method"},
		{names: "spec-model speculative-config.model"},
		{names: "speculative-config.kv-cache-dtype"},
		{names: "spec-tokens speculative-config.num-speculative-tokens", kind: count},
	},
	settle:      settleVLLM,
	backend:     vllmConnector,
	backendFlag: "kv_connector of --kv-transfer-config",
	variables: []variable{
		ringSize,
		{"VLLM_MOONCAKE_ABORT_REQUEST_TIMEOUT", isSeconds, "a number of seconds above 0"},
		{"VLLM_GPU_NIC_PCIE_MAPPING", isCardMapping, "GPU=CARD,... such as 0000:17:00.0=0000:18:00.0"},
	},
	refusals: []refusal{
		{"kv-transfer-config.kv-connector-module-path", func(s *server) bool { return transferMentions(s, ownConnector) && vllmConnector(s) != own }, ownModule},
		{"kv-transfer-config.kv-connector", func(s *server) bool {
			name := s.values["kv-transfer-config.kv-connector"]
			return s.values["kv-transfer-config.kv-connector-module-path"] == ownModule && name != "NixlConnector" && (name != ownConnector || ofDynamo(s))
		}, ownConnector + ", or under Dynamo NixlConnector, which KVFerry's module offers too"},
		{"kv-transfer-config.kv-role", func(s *server) bool { return hasWrongRole(s, "kv-transfer-config") }, wantedRoles},
		{nested + ".kv-role", func(s *server) bool {
			return s.whole && s.values[nested+".kv-connector-module-path"] != "" && hasWrongRole(s, nested)
		}, wantedRoles},
		{"prefill-context-parallel-size", func(s *server) bool { return s.count("prefill-context-parallel-size") > 1 }, "1: KVFerry does not move such a cache"},
		{"decode-context-parallel-size", func(s *server) bool { return s.dcp > 1 && (s.tp%s.dcp != 0 || s.tp < s.dcp*s.heads) },
			"a divisor of the tensor-parallel ranks that hold the same head"},
		{"decode-context-parallel-size", func(s *server) bool { return s.dcp > 1 && (s.compressed || s.pooled) }, "1: the parts of this cache move in unlike units"},
		{"cp-kv-cache-interleave-size", func(s *server) bool { return s.dcp > 1 && vllmOpaque(s) && interleave(s) != s.page },
			"the block size: this cache moves in whole blocks"},
		{"cp-kv-cache-interleave-size", func(s *server) bool { return s.dcp > 1 && !vllmOpaque(s) && bits.OnesCount(uint(interleave(s))) != 1 }, "a power of two"},
		{"attention-config.hisparse-config", func(s *server) bool { return s.summary("attention-config.hisparse-config") != "" },
			"none: KVFerry does not move a cache that lies in two memories"},
		{"kv-transfer-config.enable-kv-checksum", func(s *server) bool {
			return s.on("kv-transfer-config.enable-kv-checksum") && s.state && speculates(s)
		}, "false for a model with state and speculation: vLLM also sums the state's rows for draft tokens, which do not move"},
		{"swa-bounded-replay", func(s *server) bool { return ofDynamo(s) && replaysWindows(s) },
			"--no-swa-bounded-replay: Dynamo's vLLM 0.31 would compute a loaded window again"},
		{"mamba-cache-mode", func(s *server) bool { return ofDynamo(s) && cachesAllStates(s) },
			"align: the prefix cache of Dynamo's vLLM 0.31 would offer states that a load does not bring"},
		{"enable-return-routed-experts", func(s *server) bool { return ofDynamo(s) && s.on("enable-return-routed-experts") },
			"it off: Dynamo's vLLM 0.31 lacks the experts of loaded tokens"},
	},
	facts: []fact{
		{"--max-model-len, for LongRoPE's factors", longRoPEFactors},
		{"max_position_embeddings (--hf-overrides), for LongRoPE's scale", longRoPEScale},
		{"--kv-cache-dtype-skip-layers", func(s *server) string { return s.given("kv-cache-dtype-skip-layers", "none") }},
		{"enable_kv_checksum of --kv-transfer-config", func(s *server) string { return strconv.FormatBool(s.on("kv-transfer-config.enable-kv-checksum")) }},
		{"--mamba-cache-dtype", func(s *server) string { return only(s.state, plainType(s.given("mamba-cache-dtype", s.weightsType()))) }},
		{"--mamba-ssm-cache-dtype", func(s *server) string { return only(s.state, s.given("mamba-ssm-cache-dtype", "auto")) }},
		{"indexer_kv_dtype of --attention-config", func(s *server) string { return only(s.index, s.given("attention-config.indexer-kv-dtype", "auto")) }},
		{"--disable-hybrid-kv-cache-manager", func(s *server) string { return only(s.window && s.full, s.on("disable-hybrid-kv-cache-manager")) }},
		{"--block-size, for a model with windows", func(s *server) string { return only(vllmWindows(s) && !vllmOpaque(s), comparedBlock(s)) }},
		{"--block-size, for a cache that moves in whole blocks", func(s *server) string { return only(vllmOpaque(s), comparedBlock(s)) }},
		{"--attention-backend, for a cache that moves in whole blocks", func(s *server) string {
			return only(vllmOpaque(s), strings.ToUpper(s.given("attention-backend", "auto")))
		}},
		{"the kind of card, for a cache that moves in whole blocks", func(s *server) string { return only(vllmOpaque(s), s.gpu) }},
		{"--tensor-parallel-size, for these blocks", func(s *server) string { // with state, it decides the size of a block
			return only(vllmOpaque(s) && s.state || strings.HasPrefix(s.format, "nvfp4") && !s.latent && !s.compressed || shuffled(s) && !s.latent, s.tp)
		}},
		{"--tensor-parallel-size, for this model in Dynamo's vLLM 0.31", func(s *server) string { // it does not mark the compressor's ring as replicated
			return only(ofDynamo(s) && strings.HasPrefix(s.lineage, "deepseek-v4.1"), s.tp)
		}},
		{"VLLM_ROCM_SHUFFLE_KV_CACHE_LAYOUT", func(s *server) string { return only(s.gpu.amd(), shuffled(s)) }},
		{"VLLM_ROCM_USE_AITER, for a cache that moves in whole blocks", func(s *server) string {
			return only(s.gpu.amd() && vllmOpaque(s), s.on("$VLLM_ROCM_USE_AITER"))
		}},
		{"num_speculative_tokens, for an indexer with a ring of keys", func(s *server) string { // the ring has a row for each
			return only(s.pooled && !strings.HasPrefix(s.lineage, "deepseek-v4-"), s.given("spec-tokens", "0"))
		}},
		{"kv_cache_dtype of --speculative-config", func(s *server) string {
			return only(s.draft != "", s.given("speculative-config.kv-cache-dtype", "the model's"))
		}},
		{"the method of speculation", func(s *server) string { return cmp.Or(s.draft, "none") }},
		{"the draft model", func(s *server) string {
			return only(s.draft != "" && s.draft != "mtp", path.Base(s.given("spec-model", "none")))
		}},
		{"num_speculative_tokens, for a model with several MTP layers", func(s *server) string { // each reads one token further ahead
			return only(s.draft == "mtp" && s.drafts > 1, s.count("spec-tokens"))
		}},
	},
}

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

// withoutDraft matches the methods of speculation that have no cache.
var withoutDraft = regexp.MustCompile(`^(ngram|suffix|medusa|mlp_speculator)`)

func settleVLLM(s *server) {
	s.tp, s.pp, s.dp = s.count("tensor-parallel-size"), s.count("pipeline-parallel-size"), s.count("data-parallel-size")
	s.cp, s.dcp = 1, s.count("decode-context-parallel-size")
	s.page, s.format = vllmBlock(s), s.cacheType()
	if s.gpu == blackwell && strings.HasPrefix(s.lineage, "glm-5") && s.given("kv-cache-dtype", "") == "" {
		s.format = s.gpu.fp8()
	}
	s.draft = cmp.Or(s.values["spec-method"], only(s.values["spec-model"] != "", "draft_model"))
	switch {
	case withoutDraft.MatchString(s.draft), s.values["spec-model"] == "ngram":
		s.draft = ""
	case strings.HasSuffix(s.draft, "mtp"):
		s.draft = "mtp"
	}
}

// ofDynamo reports whether the server is a worker of Dynamo, which pins vLLM 0.31.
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

func shuffled(s *server) bool { return s.gpu.amd() && s.on("$VLLM_ROCM_SHUFFLE_KV_CACHE_LAYOUT") }

func interleave(s *server) int { return s.count("cp-kv-cache-interleave-size") }

// vllmOpaque reports whether a part of the cache moves in whole blocks, because the plug-in does not know its rows.
func vllmOpaque(s *server) bool {
	plain := []string{"auto", "bfloat16", "float16", "fp8", "fp8_e4m3", "fp8_e5m2"}
	return s.index || s.compressed || shuffled(s) || !slices.Contains(plain, s.given("kv-cache-dtype", "auto"))
}

// speculates reports whether the server guesses tokens, with or without a draft model.
func speculates(s *server) bool {
	return s.values["spec-method"] != "" || s.values["spec-model"] != "" || s.values["spec-tokens"] != ""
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
	case ofDynamo(s) && !s.latent:
		return 16
	}
	return 64
}

// comparedBlock returns the block size, unless the backend that vLLM chooses on this card decides it.
func comparedBlock(s *server) string {
	if s.values["block-size"] == "" && s.gpu.amd() && !s.index {
		return "the default of " + strings.ToUpper(s.given("attention-backend", "AMD"))
	}
	return strconv.Itoa(s.page)
}
