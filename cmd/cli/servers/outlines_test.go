package servers

import (
	"strings"
	"testing"
)

func TestANameGivesALineage(t *testing.T) {
	withModels(t, nil)
	for name, want := range map[string]string{
		"moonshotai/Kimi-K3.1-Pro":                 kimiK31,
		"nvidia/Kimi-K3.1-Pro-NVFP4":               kimiK31,
		"mistralai/Mistral-Large-4-1T-A52B-NVFP4":  mistralLarge4,
		"amd/Mistral-Large-4-1T-A52B-Quark-MXFP4":  mistralLarge4,
		"stepfun-ai/Step-5-Preview":                step5,
		"MiniMaxAI/MiniMax-M3.1-Flash":             miniMaxM31,
		"RedHatAI/Inkling-Small-FP8-dynamic":       inkling,
		"Inferact/Kimi-K3.1-Pro-DSpark":            "",
		"mistralai/Mistral-Large-3-675B":           "",
		"mistralai/Mistral-Large-4-1T-A52B-Eagle3": "",
		"nvidia/Nemotron-4-340B-Instruct":          "",
	} {
		c, err := configs{}.lookUp(name, "")
		if got := c.knownTraits().lineage; err != nil || got != want || (c.unknown == notFound) != (want == "") {
			t.Errorf("%s: got the lineage %q, %q and %v, want %q", name, got, c.unknown, err, want)
		}
	}
}

func TestAConfigGivesTheRulesOfItsArchitecture(t *testing.T) {
	const (
		sizes   = `"dtype": "bfloat16", "num_attention_heads": 32, "num_key_value_heads": 8, "head_dim": 128, "num_hidden_layers": `
		heads   = sizes + `4`
		latents = `"kv_lora_rank": 512, "qk_rope_head_dim": 64, `
		kimi    = `"model_type": "kimi_linear", "linear_attn_config": {}, ` + latents
		indexer = `"dsa_config": {}, `
	)
	wrapped := func(outer, inner string) string { return `{` + outer + `, "text_config": {` + inner + `}}` }
	withModels(t, map[string]string{
		"k31/config.json":       wrapped(`"model_type": "kimi_k31"`, kimi+indexer+sizes+`93`),
		"k31-small/config.json": wrapped(`"model_type": "kimi_k31"`, kimi+indexer+heads),
		"k3/config.json":        wrapped(`"model_type": "kimi_k3"`, kimi+sizes+`93`),
		"flash/config.json":     wrapped(`"model_type": "glm5_next"`, latents+`"index_topk": 2048, "linear_num_heads": 8, `+heads),
		"large/config.json":     wrapped(`"model_type": "pixtral"`, `"model_type": "mistral_large_4", "fp8_kv_cache": true, "index_topk": 2048, `+latents+heads),
		"step/config.json":      `{"architectures": ["Step5ForCausalLM"], ` + heads + `}`,
		"nemotron/config.json":  wrapped(`"model_type": "nemotron4"`, heads),
		"old/config.json":       `{"architectures": ["NemotronForCausalLM"], "model_type": "nemotron", ` + heads + `}`,
		"inkling/config.json":   wrapped(`"model_type": "inkling_mm_model"`, heads),
		"m31/config.json":       wrapped(`"model_type": "minimax_m3_vl", "quantization_config": {"moe_quant_algo": "NVFP4"}`, heads),
		"mimo/config.json":      `{"model_type": "mimo_v2", "sliding_window": 128, "attention_chunk_size": 128, ` + heads + `}`,
		"ring/config.json":      `{"layer_group_size": 4, ` + latents + heads + `}`,
		"longcat/config.json":   `{"model_type": "longcat_flash", ` + latents + strings.Replace(heads, "num_hidden_layers", "num_layers", 1) + `}`,
		"looped/config.json":    `{"num_loops": 2, ` + heads + `}`,
	})
	for _, c := range []struct{ engine, model, prefill, decode, want string }{
		{"vllm", "k31", "-tp 8 -dcp 8", "-tp 8 -dcp 8", "works"},
		{"vllm", "k31", "-tp 8", "", "reason: --block-size"},
		{"vllm", "k31-small", "-tp 8", "", "reason: --block-size"},
		{"vllm", "k31-small", "", "", "unchecked: whether the ranks can divide"},
		{"vllm", "k3", "-tp 8", "", "unchecked: whether the ranks can divide"},
		{"vllm", "flash", "-tp 2", "", "reason: --tensor-parallel-size"},
		{"vllm", "large", "-pcp 4 -dcp 4 " + turn + "64", "--kv-cache-dtype fp8_ds_mla", "unchecked: only the sizes of its attention"},
		{"vllm", "large", "", "-tp 4 -dcp 4", "reason: --decode-context-parallel-size"},
		{"vllm", "step", ours + module, ours + module, "reason: kv_connector"},
		{"vllm", "step", "-tp 3", "-tp 3", "reason: heads"},
		{"vllm", "nemotron", "-tp 2", "-tp 2", "unchecked: only the sizes of its attention"},
		{"vllm", "nemotron", "-tp 2", "", "reason: --tensor-parallel-size"},
		{"vllm", "old", "-tp 2", "", "works"},
		{"vllm", "inkling", "-tp 2", "", "reason: --tensor-parallel-size"},
		{"vllm", "mimo", "--block-size 16", "", "reason: --block-size"},
		{"vllm", "ring", "", "", "unchecked: it has layer_group_size"},
		{"sglang", "k31-small", "mi355x:--tp 2", "--tp 2 --dcp-size 2", "reason: --dcp-size"},
		{"sglang", "step", "", "", "reason: --model"},
		{"sglang", "nemotron", "", "", "reason: --model"},
		{"sglang", "m31", "b200:--tp 2", "", "reason: --tp-size"},
		{"sglang", "longcat", "--tp 2", "", "works"},
		{"sglang", "looped", "--tp 2", "", "unchecked: it has num_loops"},
	} {
		got := summaryOf(Judge(c.engine, "./"+c.model, command(c.prefill), command(c.decode)))
		if !fits(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
