package kv

import (
	"reflect"
	"strings"
	"testing"
)

// Users paste the model name that they pass to their engine.
func TestModelsByTheirNamesOnHubs(t *testing.T) {
	for name, want := range map[string]string{
		"llama-3.1-8b":                                      "llama-3.1-8b",
		"meta-llama/Llama-3.1-8B-Instruct":                  "llama-3.1-8b",
		"meta-llama/Meta-Llama-3.1-70B-Instruct":            "llama-3.1-70b",
		"/models/Llama-3.3-70B-Instruct-FP8-dynamic/":       "llama-3.3-70b",
		"deepseek-ai/DeepSeek-V3-0324":                      "deepseek-v3",
		"deepseek-ai/DeepSeek-R1-0528":                      "deepseek-r1",
		"deepseek-ai/DeepSeek-V3.2-Exp":                     "deepseek-v3.2",
		"deepseek-ai/DeepSeek-V2-Lite-Chat":                 "deepseek-v2-lite",
		"Qwen/Qwen3-235B-A22B-Instruct-2507-FP8":            "qwen3-235b-a22b",
		"moonshotai/Kimi-K2-Instruct-0905":                  "kimi-k2",
		"nvidia/Kimi-K2.5-NVFP4":                            "kimi-k2.5",
		"google/gemma-3-27b-it":                             "gemma-3-27b",
		"mistralai/Mistral-7B-Instruct-v0.1":                "mistral-7b-v0.1",
		"mistralai/Mixtral-8x7B-Instruct-v0.1":              "mixtral-8x7b",
		"nvidia/NVIDIA-Nemotron-3-Nano-30B-A3B-BF16":        "nemotron-3-nano-30b-a3b",
		"nvidia/Nemotron-H-56B-Base-8K":                     "nemotron-h-56b",
		"ai21labs/AI21-Jamba-1.5-Mini":                      "jamba-1.5-mini",
		"meta-llama/Llama-4-Maverick-17B-128E-Instruct-FP8": "llama-4-maverick-17b-128e",
		"openai/gpt-oss-120b":                               "gpt-oss-120b",

		"DeepSeek-V3.2-FP8":             "deepseek-v3.2-fp8", // only an exact ID selects a cache type
		"x/DeepSeek-V3.2-FP8":           "deepseek-v3.2",
		"x/DeepSeek-V3.2-Exp-FP8":       "deepseek-v3.2",
		"/models/deepseek-v3.2-fp8/":    "deepseek-v3.2",
		"./deepseek-v3.2-fp8":           "deepseek-v3.2",
		"DeepSeek-V3.2-FP8-dynamic":     "deepseek-v3.2",
		"RedHatAI/DeepSeek-V3.2-FP8-KV": "deepseek-v3.2",

		"deepseek-ai/DeepSeek-V3.1-Terminus":                  "deepseek-v3.1",
		"deepseek-ai/DeepSeek-V3.2-Speciale":                  "deepseek-v3.2",
		"RedHatAI/Llama-3.3-70B-Instruct-quantized.w8a8":      "llama-3.3-70b",
		"RedHatAI/Mixtral-8x7B-Instruct-v0.1-quantized.w4a16": "mixtral-8x7b",
		"RedHatAI/Qwen3-8B-FP8-block":                         "qwen3-8b",
		"amd/Llama-3.3-70B-Instruct-FP8-KV":                   "llama-3.3-70b",
		"amd/Mixtral-8x7B-Instruct-v0.1-FP8-KV":               "mixtral-8x7b",
		"amd/DeepSeek-R1-MXFP4-Preview":                       "deepseek-r1",
		"nvidia/DeepSeek-R1-0528-NVFP4-v2":                    "deepseek-r1",
		"nvidia/DeepSeek-R1-0528-FP4-v2":                      "deepseek-r1",
		"tencent/DeepSeek-R1-W4AFP8":                          "deepseek-r1",
		"deepseek-v3-250324":                                  "deepseek-v3",
		"google/gemma-3-27b-pt":                               "gemma-3-27b",
		"hugging-quants/Meta-Llama-3.1-70B-Instruct-BNB-NF4":  "llama-3.1-70b",
		"Intel/Qwen3-30B-A3B-Instruct-2507-int4-AutoRound":    "qwen3-30b-a3b",
		"mistralai/Mistral-7B-Instruct-v0.1-GPTQ-4bit":        "mistral-7b-v0.1",
		"nvidia/Llama-4-Maverick-17B-128E-Instruct-NVFP4":     "llama-4-maverick-17b-128e",
		"RedHatAI/DeepSeek-V2-Lite-Chat-quantized.w4a16":      "deepseek-v2-lite",

		"Kimi-K2.5 NVFP4":      "kimi-k2.5", // as people write them
		"Nemotron-3-Super FP8": "nemotron-3-super-120b-a12b",
		"Qwen3.5-397B FP8":     "qwen3.5-397b-a17b",
		"DeepSeek-V3/R1":       "deepseek-v3",
		"Qwen2.5":              "", // it has many sizes

		"":         "", // unknown names must not resolve to a similar model
		"org/":     "",
		"instruct": "",
		"deepseek-ai/DeepSeek-R1-Distill-Llama-8B": "",
		"mistralai/Mistral-7B-Instruct-v0.3":       "",
		"meta-llama/Llama-3.2-8B":                  "",

		// These caches differ: no window, other layers, a draft model, 4-bit elements or other sizes.
		"RedHatAI/Mistral-7B-Instruct-v0.3-quantized.w8a8":  "",
		"Mistral-7B-Instruct-v0.2-FP8-v1":                   "",
		"Mistral-7B-FP8-v2":                                 "",
		"deepseek-ai/DeepSeek-R1-0528-Qwen3-8B":             "",
		"nvidia/DeepSeek-R1-Distill-Llama-70B-NVFP4-v2":     "",
		"deepseek-ai/DeepSeek-V2-Chat":                      "",
		"DeepSeek-FP8-V2":                                   "",
		"DeepSeek-V2.5-1210":                                "",
		"RedHatAI/Llama-3.3-70B-Instruct-speculator.eagle3": "",
		"nvidia/gpt-oss-120b-Eagle3-v2":                     "",
		"nvidia/Llama-3.3-70B-Instruct-Eagle3":              "",
		"mit-han-lab/Llama-3.1-8B-Instruct-W4A8KV4":         "",
		"microsoft/Phi-4-mini-instruct":                     "",
		"nvidia/Llama-3.1-Nemotron-Nano-8B-v1":              "",
		"Qwen/Qwen3-VL-32B-Instruct-FP8":                    "",
		"zai-org/GLM-4.7-Flash":                             "",
		"moonshotai/Kimi-VL-A3B-Thinking-2506":              "",
	} {
		if m, ok := LookupModel(name); m.ID != want || ok != (want != "") {
			t.Errorf("%q is %q (%v), want %q", name, m.ID, ok, want)
		}
	}
	seen := map[string]string{}
	for _, m := range Models() {
		if got, _ := LookupModel("org/" + m.ID); got.ID != usual(m.ID) {
			t.Errorf("org/%s is %q, want %q", m.ID, got.ID, usual(m.ID))
		}
		seen[m.ID] = m.ID
	}
	if len(seen) != len(Models()) {
		t.Error("two models have one name")
	}
}

// usual returns the ID of the same model with its usual cache.
func usual(id string) string { return strings.TrimSuffix(id, "-fp8") }

// LookupModel ignores suffixes for quantization, dates and fine-tuning. It rejects unknown suffixes.
func TestQuantizedModelsKeepTheirCache(t *testing.T) {
	for _, m := range Models() {
		for _, more := range []string{"Instruct", "0528", "NVFP4-v2", "FP8-KV", "quantized.w8a8", "Instruct-2507-AWQ-4bit", "FP8-dynamic", "GPTQ-Int4"} {
			if got, _ := LookupModel("org/" + m.ID + "-" + more); got.ID != usual(m.ID) {
				t.Errorf("%s-%s is %q, want %q", m.ID, more, got.ID, usual(m.ID))
			}
		}
		for _, more := range []string{"Distill-Qwen-7B", "speculator.eagle3", "Eagle3-v2", "W4A8KV4", "mini", "VL", "FP8-Eagle3", "v2", "KV"} {
			if got, ok := LookupModel("org/" + m.ID + "-" + more); ok && m.ID == usual(m.ID) { // skip IDs that end in -fp8: they accept the suffixes v2 and KV
				t.Errorf("%s-%s is %q", m.ID, more, got.ID)
			}
		}
	}
}

// fp8 halves the paged bf16 components, and leaves the state unchanged.
func TestKnownModelsInAnotherCacheType(t *testing.T) {
	m, _ := LookupModel("qwen3.5-35b-a3b")
	in8, err := m.CachedIn(FP8E4M3)
	if err != nil || in8.TokenBytes()*2 != m.TokenBytes() {
		t.Fatalf("a token has %v bytes in fp8 (%v) and %v in bf16, want half", in8.TokenBytes(), err, m.TokenBytes())
	}
	for i, c := range m.Components {
		if c.Kind == Slot && (in8.Components[i].HeadBytes != c.HeadBytes || in8.Components[i].DType != c.DType) {
			t.Errorf("%s has changed with the cache type", c.Name)
		}
	}
	mixed, _ := LookupModel("deepseek-v4-flash")
	if _, err := mixed.CachedIn(BF16); err == nil {
		t.Error("CachedIn converted rows that mix types")
	}
	for name, want := range map[string]DType{"fp8": FP8E4M3, "FP8_E5M2": FP8E5M2, "bfloat16": BF16, "torch.float16": F16, "auto": 0, "": 0} {
		if got, err := ParseDType(name); got != want || (err == nil) != (want != 0) {
			t.Errorf("%q is %v (%v), want %v", name, got, err, want)
		}
	}
}

// In fp8, sparse attention packs its latents. A type with an unknown layout gives an error that names the
// component and the model.
func TestSparseModelsInAnotherCacheType(t *testing.T) {
	for id, bytes := range map[string]float64{
		"deepseek-v3.2": 61 * (656 + 132), "glm-5": 78 * (656 + 132), "glm-5.1": 78 * (656 + 132), "glm-5.2": 78*656 + 21*132,
		"deepseek-v3": 61 * 576, "kimi-k2": 61 * 576, // dense attention has latents of plain fp8
	} {
		m, _ := LookupModel(id)
		in8, err := m.CachedIn(FP8E4M3)
		if err != nil || in8.TokenBytes() != bytes {
			t.Errorf("%s: a token has %v bytes in fp8 (%v), want %v", id, in8.TokenBytes(), err, bytes)
		}
	}
	for _, m := range Models() {
		if m.ID == usual(m.ID) {
			continue
		}
		of, _ := LookupModel(usual(m.ID))
		if got, err := of.CachedIn(FP8E4M3); err != nil || !reflect.DeepEqual(got.Components, m.Components) {
			t.Errorf("%s in fp8 caches %+v (%v), want that of %s: %+v", of.ID, got.Components, err, m.ID, m.Components)
		}
	}
	for _, tc := range []struct {
		id    string
		dtype DType
		want  string // "" if no error is expected
	}{
		{"deepseek-v3.2", F16, ""},
		{"deepseek-v3.2", FP8E5M2, "`latent` of deepseek-v3.2 in fp8_e5m2 is not known"},
		{"glm-5.2", INT8, "`latent` of glm-5.2 in int8 is not known"},
		{"deepseek-v3.2-fp8", FP8E4M3, ""},
		{"deepseek-v3.2-fp8", BF16, "deepseek-v3.2-fp8 caches rows of fp8 mixed with other types, so its cache type cannot be bf16"},
		{"minimax-m3", F16, ""},
		{"minimax-m3", FP8E4M3, "`index` of minimax-m3 in fp8_e4m3 is not known"},
	} {
		m, _ := LookupModel(tc.id)
		if _, err := m.CachedIn(tc.dtype); (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s in %v: %v, want %q", tc.id, tc.dtype, err, tc.want)
		}
	}
}

// Every built-in model is valid with its default page size.
func TestEveryKnownModelHasAPageThatWorks(t *testing.T) {
	for _, m := range Models() {
		d := &Deployment{Model: m, TP: 1, PP: 1, DP: 1, PageTokens: m.DefaultPage(), Layout: NHD}
		if f := MatchDeployments(d, d, 1, 1); !f.Compatible() {
			t.Errorf("%s with pages of %d: %v", m.ID, d.PageTokens, f.Reasons())
		}
	}
}
