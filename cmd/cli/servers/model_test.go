package servers

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const (
	qwen   = `"model_type": "qwen3", "torch_dtype": "bfloat16", "num_hidden_layers": 36, "num_attention_heads": 32, "num_key_value_heads": 8, "head_dim": 128`
	narrow = `{"hidden_size": 2560, ` + qwen + `}`
)

// withModels makes a folder and a hub's cache the only places where models are found.
func withModels(t *testing.T, files map[string]string) {
	t.Chdir(t.TempDir())
	t.Setenv("HF_HUB_CACHE", "hub")
	for name, text := range files {
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil || os.WriteFile(name, []byte(text), 0o600) != nil {
			t.Fatal(name, err)
		}
	}
}

// summaryOf returns the kind of a verdict, and its first field or its text after a colon.
func summaryOf(v *Verdict, err error) string {
	switch {
	case err != nil:
		return "error: " + err.Error()
	case len(v.Reasons) > 0:
		return "reason: " + v.Reasons[0].Field
	case len(v.Unchecked) > 0:
		return "unchecked: " + strings.Join(v.Unchecked, "; ")
	}
	return "works"
}

// fits reports whether a summary has the wanted kind, and contains the wanted text.
func fits(summary, want string) bool {
	kind, text, _ := strings.Cut(want, ": ")
	return strings.HasPrefix(summary, kind) && strings.Contains(summary, text)
}

func TestAConfigGivesTheCacheOrSaysWhyNot(t *testing.T) {
	const sizes = `"num_hidden_layers": 4, "num_attention_heads": 8, "hidden_size": 512`
	for text, want := range map[string]string{
		narrow:                     "k 36x8x256 v 36x8x256",
		"\ufeff" + narrow + "\r\n": "k 36x8x256 v 36x8x256",
		`{"text_config": ` + narrow + `, "vision_config": {"window_size": 7}}`:                                    "k 36x8x256 v 36x8x256",
		`{"n_layer": 12, "n_head": 12, "n_embd": 768, "multi_query": true}`:                                       "k 12x1x128 v 12x1x128",
		`{` + sizes + `, "limit": [0, Infinity], "layer_types": ["full_attention"], "is_encoder_decoder": false}`: "k 4x8x128 v 4x8x128",
		`{` + sizes + `, "sliding_window": 9, "use_sliding_window": false, "max_window_layers": 2}`:               "k 4x8x128 v 4x8x128",
		`{` + sizes + `, "sliding_window": 99, "max_position_embeddings": 99, "v_head_dim": 16}`:                  "k 4x8x128 v 4x8x32",
		`{` + sizes + `, "kv_lora_rank": 512, "qk_rope_head_dim": 64}`:                                            "latent 4x1x1152",
		`{` + sizes + `, "kv_lora_rank": 512, "index_topk": 2048}`:                                                "it has index_topk",
		`{` + sizes + `, "sliding_window": 9, "max_position_embeddings": 99}`:                                     "it has sliding_window",
		`{` + sizes + `, "layer_types": ["full_attention", "linear_attention"]}`:                                  "it has layer_types",
		`{` + sizes + `, "mamba_d_state": 16}`:                                                                    "it has mamba_d_state",
		`{` + sizes + `, "attention_chunk_size": 8192}`:                                                           "it has attention_chunk_size",
		`{"num_hidden_layers": 1e9, "num_attention_heads": 8, "hidden_size": 512}`:                                "it lacks",
		`{}`:   "it lacks",
		`null`: "want a JSON object",
		`{"a"`: "want a JSON object",
	} {
		withModels(t, map[string]string{"m/config.json": text})
		c, err := configs{}.lookUp("m", "")
		var got []string
		for _, part := range c.model.Components {
			got = append(got, fmt.Sprintf("%s %dx%dx%d", part.Name, len(part.Layers), part.Heads, part.HeadBytes))
		}
		if all := fmt.Sprint(strings.Join(got, " "), c.unknown, err); !strings.Contains(all, want) {
			t.Errorf("%s: got %s, want %s", text, all, want)
		}
	}
}

func TestEachSideHasItsOwnModel(t *testing.T) {
	withModels(t, map[string]string{
		"a/config.json": narrow, "b/config.json": narrow, "wide/config.json": `{"hidden_size": 4096, ` + qwen + `}`,
		"qwen3-32b/config.json": narrow, "half/config.json": strings.Replace(narrow, "bfloat16", "float16", 1),
		"copy/a/config.json": narrow, "edited/a/config.json": strings.Replace(narrow, "{", `{"rms_norm_eps": 0.5, `, 1),
		"modelopt/config.json": narrow, "modelopt/hf_quant_config.json": `{"quantization": {"kv_cache_quant_algo": "FP8"}}`,
		"broken/config.json": narrow, "broken/hf_quant_config.json": `{`,
		"scheme/config.json":               `{"quantization_config": {"kv_cache_scheme": {"num_bits": 8}}, ` + qwen + `}`,
		"hybrid/config.json":               `{"mamba_d_state": 16, ` + qwen + `}`,
		"hub/models--org--Small/refs/main": "1\n", "hub/models--org--Small/snapshots/1/config.json": narrow,
		"hub/models--org--Small/snapshots/2/config.json": `{"mamba_d_state": 16}`,
	})
	for _, c := range []struct{ model, prefill, decode, want string }{
		{"", "a", "a -tp 2", "works"},
		{"./a", "", "-tp 8", "works"},
		{"a/config.json", "$M", "$M", "unchecked: what these stand for"},
		{"org/Small", "", "", "works"},
		{"", "org/Small", "hub/models--org--Small/snapshots/1 -tp 4", "works"},
		{"", "/x/models--Qwen--Qwen3-32B/snapshots/1", "Qwen/Qwen3-32B", "works"},
		{"", "org/Small", "org/Small -tp 3", "reason: heads"},
		{"", "org/Small --revision 2", "org/Small --revision 2", "unchecked: it has mamba_d_state"},
		{"", "a", "b", "unchecked: whether a and b have the same weights"},
		{"", "a", "copy/a", "works"},
		{"", "a", "edited/a", "unchecked: have the same weights and configuration"},
		{"", "half", "half --dtype half", "works"},
		{"", "a", "a --dtype half", "reason: the cache's type"},

		{"", "Qwen/Qwen3-32B KVFERRY_WEIGHTS=w", "Qwen/Qwen3-32B-FP8 KVFERRY_WEIGHTS=w", "unchecked: KVFERRY_WEIGHTS says so"},

		{"", "Qwen/Qwen3-32B KVFERRY_WEIGHTS=w", "Qwen/Qwen3-8B KVFERRY_WEIGHTS=w", "reason: the model"},
		{"", "a", "wide", "reason: the model"},
		{"", "qwen3-32b", "Qwen/Qwen3-32B", "reason: the model"}, // the folder's name lies
		{"", "Qwen/Qwen3-32B", "Qwen/Qwen3-8B", "reason: the model"},
		{"", "deepseek-ai/DeepSeek-V3", "/m/Qwen3-8B", "reason: the model"},
		{"", "Qwen/Qwen3-32B", "Qwen/Qwen3-4B", "reason: the model"},
		{"qwen3-32b-fp8", "Qwen/Qwen3-32B", "org/mirror", "unchecked: org/mirror exists, and is"},
		{"a", "/m/Qwen3-32B", "/m/Qwen3-32B -tp 2", "works"},
		{"", "Qwen/Qwen3-32B", "/m/other", "error: name it with --model"},
		{"Qwen/Qwen3-32B", "Qwen/Qwen3-32B", "/m/other", "unchecked: have the same weights"},
		{"Qwen/Qwen3-32B", "a", "a", "error: but --model is"},
		{"./missing/m", "", "", "error: has no config.json"},

		{"org/New", "", "-tp 3", "unchecked: whether the ranks can divide"},
		{"", "hybrid", "hybrid --mamba-cache-dtype float32", "reason: --mamba-cache-dtype"},
		{"org/New", "", "--dtype bfloat16", "unchecked: whether both sides agree in the cache's type"},
		{"org/New", "", "--kv-cache-dtype fp8", "unchecked: whether both sides agree in the cache's type"},
		{"org/New", "", "--kv-cache-dtype fp8_e5m2", "reason: the cache's type"},
		{"", "a --kv-cache-dtype next", "a --kv-cache-dtype next", "unchecked: whether the engine knows --kv-cache-dtype next"},
		{"", "/m/Qwen3-8B", "/m/Qwen3-8B", "unchecked: which is not here, holds qwen3-8b"},
		{"", "a", "a KVFERRY_VERIFY=no", `error: --decode-flags: KVFERRY_VERIFY: verify: got "no"`},

		{"", "modelopt", "modelopt --kv-cache-dtype fp8", "works"},
		{"", "modelopt", "modelopt --kv-cache-dtype bfloat16", "reason: the cache's type"},
		{"", "modelopt KVFERRY_WEIGHTS=w", "a KVFERRY_WEIGHTS=w", "reason: the cache's type"},
		{"", "scheme", "scheme --kv-cache-dtype fp8", "unchecked: whether both sides agree in the cache's type"},
		{"", "broken", "broken", "error: hf_quant_config.json: got"},

		{"org/New", "", "-pcp 2", "reason: --prefill-context-parallel-size"},
		{"org/New", "-pcp 2", "", "unchecked: some others do not: --prefill-context-parallel-size"},

		{"", "stepfun-ai/Step-5-Preview", "mistralai/Mistral-Large-4-1T-A52B", "reason: the model"},
		{"", "/m/MiniMax-M3.1-Flash", "/m/MiniMax-M3", "reason: the model"},
		{"Step-5-Preview", "Qwen/Qwen3-32B", "Qwen/Qwen3-32B", "error: but --model is"},
		{"", "/m/Step-5-Preview", "/m/Step-5-Preview", "unchecked: which is not here, holds Step-5-Preview"},
		{"org/New", "", "-tp 8 -dcp 2", "unchecked: --decode-context-parallel-size"},
	} {
		command := func(text string) Command { return Command{Flags: "vllm serve " + text + " --served-model-name m"} }
		got := summaryOf(Judge("vllm", c.model, command(c.prefill), command(c.decode)))
		if !fits(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestAFoldersNameChangesNoVerdict(t *testing.T) {
	const latents = `"kv_lora_rank": 512, "qk_rope_head_dim": 64, `
	for _, c := range []struct{ keys, prefill, decode, field string }{
		{``, "--block-size 16", "--block-size 64", ""},
		{`"sliding_window": 128, `, "--block-size 16", "--block-size 64", "--block-size, for a model with windows"},
		{`"sliding_window": 128, `, "-tp 2", "-tp 3", "heads"},
		{`"sliding_window": 128, `, "-tp 2", "-tp 4", ""},
		{`"attention_chunk_size": 8192, `, "--block-size 16", "--block-size 64", ""},
		{`"layer_types": ["full_attention", "linear_attention"], `, "--mamba-ssm-cache-dtype float16", "", "--mamba-ssm-cache-dtype"},
		{latents + `"index_topk": 2048, `, "--block-size 128", "", "--block-size, for a cache that moves in whole blocks"},
		{`"ut_steps": 4, `, "--block-size 16", "--block-size 64", ""},
		{`"model_type": "gpt_oss", "sliding_window": 128, `, "--disable-hybrid-kv-cache-manager", "", "--disable-hybrid-kv-cache-manager"},
		{latents, "--kv-cache-dtype fp8", "", "the cache's type (--kv-cache-dtype)"},
	} {
		for _, folder := range []string{"model", "gpt-oss-120b", "DeepSeek-V4.1", "GLM-5-NVFP4", "Llama-4-Maverick"} {
			withModels(t, map[string]string{folder + "/config.json": "{" + qwen + ", " + c.keys + `"a": 1}`})
			v, err := Judge("vllm", "./"+folder, Command{Flags: c.prefill, GPU: "b200"}, Command{Flags: c.decode})
			if err != nil {
				t.Fatal(err)
			}
			if (len(v.Reasons) == 0) != (c.field == "") || len(v.Reasons) > 0 && v.Reasons[0].Field != c.field {
				t.Errorf("%+v in %s: got %v", c, folder, v.Reasons)
			}
		}
	}
}

func TestPruningIsJudgedByTheClassOfAConfig(t *testing.T) {
	const folder = "Qwen2.5-VL-7B"
	for class, want := range map[string]string{
		"Qwen2_5_VLForConditionalGeneration": "reason: --video-pruning-rate",
		"Qwen3VLForConditionalGeneration":    "unchecked: M-RoPE",
	} {
		withModels(t, map[string]string{folder + "/config.json": `{"architectures": ["` + class + `"], "text_config": ` + narrow + `}`})
		flags := Command{Flags: pruning + "0.5"}
		if got := summaryOf(Judge("vllm", folder, flags, flags)); !fits(got, want) {
			t.Errorf("%s: got %s, want %s", class, got, want)
		}
	}
}
