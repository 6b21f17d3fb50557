package servers

import (
	"strings"
	"testing"
)

func TestPagesThatTakeTheRingAreWarnedOf(t *testing.T) {
	const llama, fp8 = "llama-3.1-70b", " --kv-cache-dtype fp8_e4m3"
	for _, c := range []struct{ engine, model, prefill, decode, want string }{
		{"sglang", llama, "--tp 8", "--tp 8", "prefill decode"},
		{"sglang", llama, "--tp 8 --page-size 64", "--tp 8", "decode"},
		{"sglang", llama, "--tp 8 --page-size 8", "--tp 8 --page-size 16", "prefill"},
		{"sglang", llama, "--tp 4 --page-size 8", "--tp 8 --page-size 8", "decode"},
		{"sglang", llama, "--tp 8 --page-size 16" + fp8, "--tp 8 --page-size 32" + fp8, "prefill"},
		{"sglang", llama, "--tp 8 --page-size 64", "--tp 8 --page-size 64", ""},
		{"sglang", llama, "--tp 8 $MORE", "--tp 8 --page-size 64", ""},
		{"sglang", "deepseek-r1", "--tp 8", "--tp 8 --attention-backend flashmla", "prefill"},
		{"sglang", "unheard/of", "--tp 8", "--tp 8 --page-size 16", "prefill"},
		{"sglang", llama, "KVFERRY_PATHS=direct --tp 8", "--tp 8", ""},
		{"sglang", llama, "--tp 8", "KVFERRY_PATHS=ring --tp 8", ""},
		{"sglang", llama, "--tp 8", "KVFERRY_PROVIDERS=shm,efa,tcp --tp 8", ""},
		{"sglang", llama, "KVFERRY_CONFIG=/node.yaml --tp 8", "--tp 8", "prefill decode"},
		{"vllm", llama, "-tp 8", "-tp 8", ""},
	} {
		v, err := Judge(c.engine, c.model, Command{Flags: c.prefill}, Command{Flags: c.decode})
		if err != nil || len(v.Reasons) > 0 {
			t.Fatalf("%+v: got %+v, %v", c, v, err)
		}
		var sides []string
		for _, w := range v.Warnings {
			if side, text, _ := strings.Cut(w.Text, ":"); strings.Contains(text, "--page-size 64") {
				sides = append(sides, side)
			}
		}
		if got := strings.Join(sides, " "); got != c.want {
			t.Errorf("%+v: got warnings for %q", c, got)
		}
	}
}
