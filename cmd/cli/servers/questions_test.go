package servers

import (
	"slices"
	"strings"
	"testing"
)

const (
	pinned          = "vLLM 0.31"
	sameBlock       = "whether vLLM gives both sides the same block size"
	dspark          = "--spec-method dspark "
	blocksOutermost = "VLLM_KV_CACHE_LAYOUT=BLHNC"
	noReplay        = "--no-swa-bounded-replay "
	canonical       = `--kv-transfer-config {"kv_connector":"MultiConnector","kv_connector_extra_config":{"connectors":[` +
		`{"kv_connector":"MooncakeConnector","kv_connector_extra_config":{"canonical_kv":true}}]}}`
)

// openCases holds servers without a reason against them. Some entry of Unchecked has the words, or none has.
var openCases = []struct {
	engine, model, prefill, decode, words string
	isOpen                                bool
}{
	{"vllm", "deepseek-v4.1", dynamo, dynamo, pinned + " that it pins. Then a server does not start. At decode: --swa-bounded-replay", true},
	{"vllm", "deepseek-v4.1", dynamo + noReplay, "", "At decode: --swa-bounded-replay", true},
	{"vllm", "deepseek-v4.1", dynamo + noReplay, dynamo + noReplay + "-tp 2", pinned + " that it pins. Then both sides must agree in --tensor", true},
	{"vllm", "deepseek-v4.1", dynamo + noReplay, dynamo + noReplay, pinned, false},
	{"vllm", "deepseek-v4.1", "vllm serve", "vllm serve -tp 2", pinned, false},
	{"vllm", "deepseek-v4.1", "VLLM_USE_V2_MODEL_RUNNER=0 " + dynamo, "VLLM_USE_V2_MODEL_RUNNER=0 " + dynamo, pinned, false},
	{"vllm", "deepseek-v4.1", "mi355x:" + dynamo, dynamo, pinned, false},
	{"vllm", "nemotron-3-super", dynamo, dynamo + "--mamba-cache-mode all", "--mamba-cache-mode is all", true},
	{"vllm", "nemotron-3-super", dynamo, dynamo + "--mamba-cache-mode align", pinned, false},
	{"vllm", "nemotron-3-super", dynamo, dynamo + "--mamba-cache-mode all --no-enable-prefix-caching", pinned, false},
	{"vllm", "qwen3.5-122b", dynamo, dynamo + "--mamba-cache-mode all", pinned, false},
	{"vllm", "gpt-oss-20b", dynamo, dynamo + "--enable-return-routed-experts", "--enable-return-routed-experts", true},
	{"vllm", "gpt-oss-20b", "vllm serve", "vllm serve --enable-return-routed-experts", pinned, false},
	{"vllm", "gpt-oss-20b", dynamo + "--block-size 16", dynamo, pinned, true},
	{"vllm", "gpt-oss-20b", dynamo + "--block-size 64", dynamo, pinned, true},
	{"vllm", "gpt-oss-20b", dynamo, dynamo, "--block-size", false},
	{"vllm", "qwen3-32b", dynamo + "--block-size 64", dynamo, "--block-size", false},

	{"vllm", "kimi-k3.1", "-tp 8 --block-size 2048", "--block-size 2048", sameBlock, true},
	{"vllm", "kimi-k3.1", "-tp 8", "-tp 8 --use-replayssm", sameBlock, false},
	{"vllm", "kimi-k3.1", "--spec-method dspark --spec-tokens 4", "--spec-method dspark --spec-tokens 7", sameBlock, true},
	{"vllm", "kimi-k3.1", "-tp 8 --block-size 128", "-tp 8 -dcp 8 --block-size 128 " + turn + "128", "interleave-size is the block size", true},
	{"vllm", "kimi-k3.1", "-tp 8 -dcp 8 " + turn + "1280", "-tp 8", "interleave-size is the block size", true},
	{"vllm", "kimi-k3.1", dynamo + "-tp 8 -dcp 8", dynamo + "-tp 8", "interleave-size", false},
	{"vllm", "kimi-k3.1", "-tp 8 -dcp 8 --block-size 128", "-tp 8 -dcp 8 --block-size 128", sameBlock, false},
	{"vllm", "kimi-k3", "-tp 8", "--use-replayssm", sameBlock, false},

	{"vllm", "glm-5", "-pcp 2", "", "kv_producer", true},
	{"vllm", "glm-5", producer + allGather + "-pcp 2 -dcp 2 " + turn + "64", "", "--prefill-context-parallel-size", false},
	{"vllm", "deepseek-r1", producer + "-pcp 2", "", "--prefill-context-parallel-size", false},
	{"vllm", "kimi-k3", producer + "-pcp 2", "", "whether vLLM itself runs", true},
	{"vllm", "glm-5.3-flash", "-tp 2 -dcp 2", "-tp 2 -dcp 2", "whether vLLM itself runs", true},
	{"vllm", "glm-5", "-tp 2 -dcp 2", "-tp 2 -dcp 2", "whether vLLM itself runs", false},

	{"vllm", "deepseek-r1", "-pcp 2 --enable-lora", "", "LoRA", true},
	{"vllm", "deepseek-r1", "--enable-lora", "", "LoRA", false},
	{"vllm", "glm-5", allGather + "-pcp 2 -dcp 2", "-tp 2 -dcp 2", "has kernels", true},
	{"vllm", "glm-5", allGather + "-pcp 2 -dcp 2 --kv-cache-dtype fp8_ds_mla", "-tp 2 -dcp 2 --kv-cache-dtype fp8_ds_mla", "has kernels", false},
	{"vllm", "glm-5", "-pcp 2", "", "has kernels", false},
	{"vllm", "Mistral-Large-4", "-pcp 2 -dcp 2", "-tp 2 -dcp 2", "has kernels", false},

	{"vllm", "kimi-k3", dynamo, blocksOutermost + " " + dynamo + "-tp 8 -dcp 8", turn + "1", true},
	{"vllm", "kimi-k3", dynamo, blocksOutermost + " " + dynamo + "-tp 8 -dcp 8 " + oldTurn + "1", turn + "1", true},
	{"vllm", "kimi-k3", dynamo, blocksOutermost + " " + dynamo + "-tp 8 -dcp 8 " + turn + "1", "interleave", false},
	{"vllm", "kimi-k3", dynamo, dynamo + "-tp 8 -dcp 8", "interleave", false},
	{"vllm", "kimi-k3", "", blocksOutermost + " -tp 8 -dcp 8", "interleave", false},
	{"vllm", "kimi-k3.1", dynamo + "-tp 8", blocksOutermost + " " + dynamo + "-tp 8 -dcp 8", "interleave", false},
	{"vllm", "deepseek-r1", dynamo, blocksOutermost + " " + dynamo + "-tp 8 -dcp 8", "interleave", false},
	{"vllm", "deepseek-r1", dynamo, blocksOutermost + " " + dynamo + "-tp 8 -dcp 8 --block-size 48", turn + "1", true},

	{"vllm", "kimi-k3", "", "-tp 8 -dcp 8 --block-size 64 " + turn + "128", "divides the block size", true},
	{"vllm", "deepseek-r1", "mi355x:", "-tp 8 -dcp 8 " + turn + "128", "divides the block size", true},
	{"vllm", "deepseek-r1", "b200:", "-tp 8 -dcp 8 --attention-backend CUTLASS_MLA " + turn + "128", "divides the block size", true},
	{"vllm", "deepseek-r1", "", "-tp 8 -dcp 8 " + turn + "16", "divides the block size", false},

	{"vllm", "Mistral-Large-4", dspark + "-pcp 4 -dcp 4 " + turn + "64", "VLLM_KV_CACHE_LAYOUT=$LAYOUT " + dspark, blocksOutermost, true},
	{"vllm", "Mistral-Large-4", dspark + "-pcp 4 -dcp 4 " + turn + "64", "source env.sh; vllm serve " + dspark, blocksOutermost, true},
	{"vllm", "Mistral-Large-4", "VLLM_KV_CACHE_LAYOUT=LBHNC " + dspark + "-pcp 4 -dcp 4 " + turn + "64", dspark, blocksOutermost, true},
	{"vllm", "Mistral-Large-4", "--spec-method eagle3", blocksOutermost + " --spec-method eagle3", blocksOutermost, true},
	{"vllm", "Mistral-Large-4", dspark + "-pcp 4 -dcp 4 " + turn + "64", blocksOutermost + " " + dspark, blocksOutermost, false},
	{"vllm", "deepseek-r1", dspark + "-tp 8", dspark + "-tp 8 -dcp 8", blocksOutermost, true},
	{"vllm", "Mistral-Large-4", "-pcp 4 -dcp 4 " + turn + "64", "-tp 4", blocksOutermost, false},
	{"vllm", "kimi-k3", dspark + "-tp 8", dspark + "-tp 8 -dcp 8", blocksOutermost, false},

	{"vllm", "qwen3-32b", dynamo + wrapped(pdKeys, ""), both + nixl, "will be MultiConnector", true},
	{"vllm", "qwen3-32b", dynamo + wrapped(`"kv_connector":"MultiConnector",`, ""), both + nixl, "will be MultiConnector", false},
	{"vllm", "Step-5-Preview", "", "", "NixlConnector", true},
	{"vllm", "Step-5-Preview", nixl + module, nixl + module, "NixlConnector", false},
	{"vllm", "Step-5-Preview", nixlInMulti, nixlInMulti, "MultiConnector", true},
	{"vllm", "deepseek-v4.1", "mi355x:" + plainFP8 + canonical, plainFP8 + canonical, "canonical_kv", true},
	{"vllm", "deepseek-v4.1", "b200:" + plainFP8 + canonical, plainFP8 + canonical, "canonical_kv", false},
	{"vllm", "MiniMax-M3.1", "mi355x:--kv-cache-dtype nvfp4 -tp 2", "--kv-cache-dtype nvfp4", "--tensor-parallel-size", true},
	{"vllm", "MiniMax-M3.1", "b200:--kv-cache-dtype nvfp4 -tp 2", "--kv-cache-dtype nvfp4", "--tensor-parallel-size", false},
	{"vllm", "Mistral-Large-4", "", "", "their sizes are unknown", true},
	{"vllm", "kimi-k3.1", "", "", "whether", false},

	{"vllm", "qwen3.5-122b", pruning + "0.5", pruning + "0.5", "M-RoPE", true},
	{"vllm", "Qwen/Qwen3-VL-8B-Instruct", pruning + "0.5", pruning + "0.5", "M-RoPE", true},
	{"vllm", "Qwen/Qwen2.5-VL-7B-Instruct", "", pruning + "$RATE", "M-RoPE", true},
	{"vllm", "qwen3.5-122b", pruning + "0.5", pruning + "0", "M-RoPE", true},
	{"vllm", "Qwen/Qwen2.5-VL-7B-Instruct", pruning + "$RATE", "", "M-RoPE", true},
	{"vllm", "Qwen/Qwen2.5-VL-7B-Instruct", pruning + "0.5 $MORE", "", "M-RoPE", true},
	{"vllm", "qwen3.5-122b", pruning + "0.5 --language-model-only", "", "M-RoPE", false},
	{"vllm", "qwen3.5-122b", pruning + "0", "", "M-RoPE", false},

	{"sglang", "qwen3-32b", ring + withDFlash, ring + withDFlash, ringVariable, true},
	{"sglang", "qwen3-32b", "--enable-watermark", "--enable-watermark", "--watermark-config", true},
	{"sglang", "qwen3-32b", withDFlash, withDFlash, "draft", false},
	{"sglang", "qwen3-32b", ring + withDFlash, ring + withDFlash, "equally long", false},
	{"sglang", "qwen3-32b", ring + withDFlash + "--page-size 64", ring + withDFlash, "equally long", true},
	{"sglang", "qwen3-32b", ring + withDFlash, ring + withDFlash + "--speculative-num-draft-tokens 20", "equally long", true},
	{"sglang", "qwen3-32b", "", withDFlash, "corrector", true},
	{"sglang", "qwen3-32b", withDFlash, "", "corrector", false},
	{"sglang", "qwen3-32b", "--enable-pd-role-switch", "", "swapped roles", true},
	{"sglang", "Inkling", "--tp 2", "", "convolutions", true},
	{"sglang", "Inkling", "--tp 2", "--tp 2", "convolutions", false},
}

func TestWhatTheCommandsDoNotAnswerIsLeftOpen(t *testing.T) {
	var asked []string
	for _, c := range openCases {
		v, err := Judge(c.engine, c.model, command(c.prefill), command(c.decode))
		if err != nil {
			t.Fatalf("%+v: %v", c, err)
		}
		if len(v.Reasons) > 0 || strings.Contains(strings.Join(v.Unchecked, "\n"), c.words) != c.isOpen {
			t.Errorf("%+v: got the reasons %v, and not checked %q", c, v.Reasons, v.Unchecked)
		}
		asked = append(asked, v.Unchecked...)
	}
	for _, q := range slices.Concat(sglang.questions, vllm.questions) {
		if !slices.Contains(asked, q.text) {
			t.Errorf("no case for %q", q.text)
		}
	}
}

func TestRecomputingBesideLMCacheIsWarnedOf(t *testing.T) {
	const recompute = " --kv-transfer-config.kv_load_failure_policy recompute"
	before := func(store string) string { return strings.Replace(multi, `[{`, `[{"kv_connector":"`+store+`"},{`, 1) }
	after := func(store string) string { return strings.Replace(multi, `}]`, `},{"kv_connector":"`+store+`"}]`, 1) }
	lmcache := after("LMCacheMPConnector")
	withNixl := strings.Replace(lmcache, `"KVFerryConnector","kv_connector_module_path":"kvferry.vllm"`, `"NixlConnector"`, 1)
	for _, c := range []struct {
		prefill, decode string
		warnings        int
	}{
		{multi, lmcache + recompute, 1},
		{lmcache + recompute, lmcache + recompute, 1},
		{multi, before("LMCacheMPConnector") + recompute, 1},
		{multi, after("LMCacheMPConnectorUpstream") + recompute, 1},
		{withNixl, withNixl + recompute, 1},
		{lmcache + recompute, multi + recompute, 0},
		{multi, lmcache, 0},
		{multi, after("LMCacheConnectorV1") + recompute, 0},
		{multi, after("MooncakeStoreConnector") + recompute, 0},
		{"", "--kv-transfer-config.kv_connector LMCacheMPConnector" + recompute, 0},
	} {
		v, err := Judge("vllm", "qwen3-32b", Command{Flags: c.prefill}, Command{Flags: c.decode})
		if err != nil {
			t.Fatal(err)
		}
		if len(v.Reasons) > 0 || len(v.Warnings) != c.warnings {
			t.Errorf("%s and %s: got the reasons %v and the warnings %v, want %d warnings", c.prefill, c.decode, v.Reasons, v.Warnings, c.warnings)
		}
	}
}

func TestKeysWithoutAnEffectAreWarnedOf(t *testing.T) {
	for flags, key := range map[string]string{
		extra + "bidirectional_kv_xfer true":  "bidirectional_kv_xfer",
		extra + "bidirectional_kv_xfer false": "",
		extra + "mamba_checkpoint_backoff 2":  "mamba_checkpoint_backoff",
		extra + "mamba_checkpoint_backoff 0":  "",
		extra + "transfer_mode layerwise":     "transfer_mode",
		extra + "transfer_mode request":       "",
		strings.Replace(multi, `}]`, `,"kv_connector_extra_config":{"transfer_mode":"layerwise"}}]`, 1):   "transfer_mode",
		strings.Replace(multi, `}]`, `},{"kv_connector_extra_config":{"transfer_mode":"layerwise"}}]`, 1): "",
	} {
		v, err := Judge("vllm", "qwen3-32b", Command{Flags: flags}, Command{Flags: flags})
		if err != nil {
			t.Fatal(err)
		}
		var keys []string
		for _, w := range v.Warnings {
			keys = append(keys, strings.Fields(w.Field)[0])
		}
		if len(v.Reasons) > 0 || strings.Join(keys, " ") != key {
			t.Errorf("%s: got the reasons %v and the warnings %v, want a warning of %q", flags, v.Reasons, v.Warnings, key)
		}
	}
}

func TestUnlikeGroupsOfMistralLarge4sDraftAreRefusedWithTheRemedy(t *testing.T) {
	const contexts, layout = "-pcp 4 -dcp 4 " + turn + "64 ", blocksOutermost + " "
	for _, c := range []struct{ prefill, decode, apart string }{
		{contexts, "-tp 4 ", "prefill"},
		{"", "-tp 4 -dcp 4 " + turn + "64 ", "decode"},
		{layout, "", "prefill"},
		{"", layout, "decode"},
		{layout + contexts, "VLLM_KV_CACHE_LAYOUT=LBHNC ", "prefill"},
	} {
		v, err := Judge("vllm", "Mistral-Large-4", command(c.prefill+dspark), command(c.decode+dspark))
		if err != nil {
			t.Fatal(err)
		}
		if len(v.Reasons) != 1 || !strings.Contains(v.Reasons[0].Text, blocksOutermost) || !strings.Contains(v.Reasons[0].Text, "only "+c.apart) {
			t.Errorf("%+v: got the reasons %v, want one with the remedy", c, v.Reasons)
		}
		if strings.Contains(strings.Join(v.Unchecked, "\n"), blocksOutermost) {
			t.Errorf("%+v: got %q as not checked, want the layout only as a reason", c, v.Unchecked)
		}
	}
}
