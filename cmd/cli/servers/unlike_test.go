package servers

import "testing"

func TestUnlikeTraitsAreNotChecked(t *testing.T) {
	const eps = ` '{"rms_norm_eps": 0.5}'`
	for _, c := range []struct{ engine, prefill, decode, want string }{
		{"vllm", "--hf-overrides" + eps, "", "unchecked: overrides.rms"},
		{"vllm", "--hf-overrides" + eps, "--hf-overrides" + eps, "works"},
		{"vllm", "--hf-overrides" + eps, "KVFERRY_UNLIKE_MODELS=1", "works"},
		{"vllm", "", "KVFERRY_UNLIKE_MODELS=yes", "error: KVFERRY_UNLIKE_MODELS: got"},
		{"vllm", "", "--model-impl transformers", "unchecked: model-impl"},
		{"vllm", `--media-io-kwargs '{"video": {"fps": 1}}'`, "", "unchecked: fps"},
		{"vllm", `--mm-processor-kwargs '{"max_pixels": 9}'`, "", "works"},
		{"vllm", "--revision main", "", "works"},
		{"vllm", "--revision v2", "", "reason: --revision"},
		{"sglang", "", "--json-model-override-args" + eps, "unchecked: overrides.rms"},
		{"sglang", "--lora-target-modules o_proj", "--lora-target-modules all", "unchecked: lora-target-modules"},
		{"sglang", "--kv-cache-dtype fp8_e4m3", "--kv-cache-dtype fp8_e4m3 --attention-backend torch_native", "unchecked: attention-backend"},
		{"sglang", "", "--attention-backend torch_native", "works"},
		{"sglang", "--kv-cache-dtype fp8_e4m3", "--kv-cache-dtype fp8_e4m3 --quantization w8a8_fp8", "unchecked: quantization"},
		{"sglang", "", "--quantization w8a8_fp8", "works"},
	} {
		got := summaryOf(Judge(c.engine, "qwen3-32b", Command{Flags: c.prefill}, Command{Flags: c.decode}))
		if !fits(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
