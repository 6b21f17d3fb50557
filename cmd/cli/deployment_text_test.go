package cli

import (
	"strings"
	"testing"
)

// Common variations in spelling do not change the result.
func TestDeploymentFilesAcceptCommonSpellings(t *testing.T) {
	const plain = "prefill.yaml"
	for _, tc := range []struct{ name, text string }{
		{"capitals", strings.NewReplacer("nhd", "NHD", "paged", "PAGED", "bf16", "BF16", "layout", "Layout").Replace(validFile)},
		{"numbers in quotes", strings.NewReplacer("page_tokens: 4", `page_tokens: "4"`, "heads: 4", `heads: "4"`).Replace(validFile)},
		{"numbers with a point", strings.NewReplacer("page_tokens: 4", "page_tokens: 4.0", "layers: 4", "layers: 4.0").Replace(validFile)},
		{"an empty layout", replace("layout: nhd", "layout:")},
		{"no layout", replace("layout: nhd\n", "")},
		{"sizes of 1 omitted", replace(", dp: 1", "")},
		{"empty fields", replace("layout: nhd", "layout: nhd\nslots:\npage_align: \"\"")},
		{"a tab within braces", replace(", heads: 4", ",\n\theads: 4")},
		{"torch dtype names", strings.ReplaceAll(validFile, "bf16", "torch.bfloat16")},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := files(t, tc.text, validFile)
			code, got, stderr := kvferry("check", "--prefill", f[0], "--decode", f[1])
			if _, want, _ := kvferry("check", "--prefill", f[1], "--decode", f[1]); code != 0 || got != want {
				t.Errorf("exit code %d %s\n got %s\nwant %s", code, stderr, got, want)
			}
		})
	}
	for _, tc := range []struct{ name, text, want string }{
		{"a legacy code page", replace("id: m", "id: mod\xe8le"), plain + ": yaml: invalid trailing UTF-8 octet"},
		{"a number with a fraction", replace("page_tokens: 4", "page_tokens: 4.5"), `page_tokens: is "4.5", want a whole number`},
		{"all numbers in quotes", strings.NewReplacer("layers: 4", `layers: "4"`, "heads: 4", `heads: "4"`).Replace(validFile), plain + `:5: model.components[0].layers: is "4" in quotes, which could mean one layer or, since heads is quoted too, a count: write 0-3 for 4 layers, or 4-4 for layer 4 alone`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := files(t, tc.text, validFile)
			if code, _, stderr := kvferry("check", "--prefill", f[0], "--decode", f[1]); code != 1 || !strings.Contains(stderr, tc.want) {
				t.Errorf("exit code %d, want %q in %s", code, tc.want, stderr)
			}
		})
	}
}

func TestAFileNamesAKnownModel(t *testing.T) {
	f := files(t, "model: deepseek-ai/DeepSeek-R1\nparallel: {tp: 8, dcp: 8}\nengine: vllm\npage_tokens: 64\n", "model: deepseek-r1\npage_tokens: 64\n")
	code, stdout, stderr := kvferry("check", "--prefill", f[0], "--decode", f[1])
	if want := "deepseek-r1: tp 1, pp 1, dp 1, cp 8 (tokens), pages of 64 tokens, nhd: 8 ranks (layout was not given)\n"; code != 0 || !strings.Contains(stdout, want) {
		t.Errorf("exit code %d, no %q in\n%s%s", code, want, stdout, stderr)
	}
}
