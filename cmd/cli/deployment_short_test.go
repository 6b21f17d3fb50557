package cli

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"kvferry/kv"
	"kvferry/kv/kvfile"
)

// The short form accepts hub model names, the engines' dtype names and an omitted page size. An error
// that both sides share is reported once.
func TestTheShortFormAcceptsCommonSpellings(t *testing.T) {
	for _, tc := range []struct {
		name, model, prefill, decode string
		code                         int
		want                         string
	}{
		{"a name from a hub", "meta-llama/Llama-3.1-8B-Instruct", "tp=1", "tp=1", 0, "decode   llama-3.1-8b: tp 1"},
		{"a page that suits the model", "deepseek-v4-flash", "tp=1", "tp=1", 0, "pages of 256 tokens, nhd: 1 rank (page and layout were not given)\n"},
		{"only the page is omitted", "deepseek-v4-flash", "tp=1,layout=HND", "tp=1", 0, "pages of 256 tokens, hnd: 1 rank (page was not given)\n"},
		{"page and layout are given", "qwen3-8b", "tp=1,page=16,layout=nhd", "tp=1", 0, "pages of 16 tokens, nhd: 1 rank\n"},
		{"a cache type", "qwen3-8b", "dtype=fp8", "dtype=fp8_e4m3", 0, "[0,8)  73728\n"}, // half of 147,456 bytes
		{"the model's own cache type", "qwen3-8b", "dtype=auto", "tp=1", 0, "[0,8)  147456\n"},
		{"different cache types", "qwen3-8b", "dtype=fp8", "tp=1", 2, "prefill caches fp8_e4m3, decode bf16"},
		{"an unknown cache type", "qwen3-8b", "dtype=int3", "tp=1", 1, `dtype is "int3", want one of bf16`},
		{"rows of mixed types", "deepseek-v4-flash", "dtype=bf16", "tp=1", 1, "caches rows of fp8 mixed with other types"},
		{"fp8 is accepted for rows that mix fp8 with other types", "deepseek-v4-flash", "dtype=fp8", "tp=1", 0, "work together"},
		{"int8 is rejected for rows that mix fp8 with other types", "deepseek-v4-flash", "dtype=int8", "tp=1", 1, "so its cache type cannot be int8: leave dtype out"},
		{"fp8 changes the row format of a model with sparse attention", "deepseek-v3.2", "dtype=fp8", "dtype=fp8", 0, "  48068\n"},
		{"a cache type whose layout is not known", "minimax-m3", "dtype=fp8", "tp=1", 1, "dtype: the layout of `index` of minimax-m3 in fp8_e4m3 is not known"},
		{"fp8 weights do not imply an fp8 cache", "x/DeepSeek-V3.2-FP8", "tp=1", "tp=1", 0, "  78324\n"},
		{"an unknown model", "qwen9", "tp=1", "tp=1", 1, `--model: there is no model "qwen9"`},
		{"no model", "", "tp=1", "tp=1", 1, "needs --model: kvferry models lists"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			code, stdout, stderr := kvferry("check", "--model", tc.model, "--prefill", tc.prefill, "--decode", tc.decode)
			if code != tc.code || !strings.Contains(stdout+stderr, tc.want) {
				t.Errorf("exit code is %d, want %d, and %q in\n%s%s", code, tc.code, tc.want, stdout, stderr)
			}
			if n := strings.Count(stderr, "there is no model"); n > 1 {
				t.Errorf("the error is reported %d times:\n%s", n, stderr)
			}
		})
	}
}

// For a built-in model, a file and the equivalent short form give the same deployment.
func TestAFileAndItsShortFormGiveTheSameDeployment(t *testing.T) {
	for _, tc := range []struct{ model, short, file string }{
		{"qwen3-32b", "tp=8", "parallel: {tp: 8}"},
		{"qwen3-32b", "tp=8,dtype=fp8", "parallel: {tp: 8}\ndtype: fp8"},
		{"qwen3-32b", "dtype=auto,page=32", "dtype: auto\npage_tokens: 32"},
		{"deepseek-v4-flash", "dtype=fp8_e4m3,layout=HND", "dtype: fp8_e4m3\nlayout: HND"},
		{"Qwen/Qwen3-32B-FP8", "tp=2,pp=2,dp=2,pp_layers=30,34,page_align=512", "parallel: {tp: 2, pp: 2, dp: 2}\npp_layers: 30,34\npage_align: 512"},
		{"qwen3-32b", "pp=2,pp_layers=30,34", "parallel: {pp: 2}\npp_layers: [30, 34]"},
		{"deepseek-r1", "tp=16,dp=16,dp_attention=true,cp=2,cp_split=pages", "parallel: {tp: 16, dp: 16, dp_attention: true, cp: 2, cp_split: pages}"},
		{"kimi-k3", "engine=sglang,tp=16,dcp=16,dtype=fp8", "engine: sglang\nparallel: {tp: 16, dcp: 16}\ndtype: fp8"},
		{"qwen3-32b", "dtype=int3", "dtype: int3"},
		{"deepseek-v4-flash", "dtype=bf16", "dtype: bf16"},
		{"kimi-k3", "engine=sglang,tp=10,dcp=4", "engine: sglang\nparallel: {tp: 10, dcp: 4}"},
	} {
		t.Run(tc.model+" "+tc.short, func(t *testing.T) {
			model, _ := kv.LookupModel(tc.model)
			want, wrong := kvfile.ParseShort(model, tc.short)
			got, err := kvfile.Parse("f", []byte(fmt.Sprintf("model: %s\n%s\n", tc.model, tc.file)))
			if (err == nil) != (wrong == nil) || !reflect.DeepEqual(got, want) {
				t.Errorf("the file is %+v (%v), and the short form %+v (%v)", got, err, want, wrong)
			}
		})
	}
	f := files(t, "model: qwen3-32b\nparallel: {tp: 8}\n", "model: qwen3-32b\npage_tokens: 16\n")
	code, stdout, stderr := kvferry("check", "--prefill", f[0], "--decode", f[1])
	for _, want := range []string{"8 ranks (page and layout were not given)\n", "1 rank (layout was not given)\n"} {
		if code != 0 || !strings.Contains(stdout, want) {
			t.Errorf("exit code %d, want %q in\n%s%s", code, want, stdout, stderr)
		}
	}
	f = files(t, validFile, replace("layout: nhd", "layout: nhd\ndtype: fp8"))
	if code, _, stderr := kvferry("check", "--prefill", f[0], "--decode", f[1]); code != 1 || !strings.Contains(stderr, "dtype: is only for a built-in model") {
		t.Errorf("a cache type beside components: exit code %d, %s", code, stderr)
	}
}
