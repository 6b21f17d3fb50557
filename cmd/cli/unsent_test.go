package cli

import (
	"strings"
	"testing"
)

// With 1,001 tokens in groups of 8, the last token is either sent or reported as unsent.
func TestUnsentTokensAreReported(t *testing.T) {
	const lost = "`v` has one row for 8 tokens, and nothing carries"
	inGroups := func(more string) string {
		return strings.Replace(replace("head_bytes: 4, dtype: bf16", "head_bytes: 4, dtype: bf16, row_tokens: 8"+more), "page_tokens: 4", "page_tokens: 16", 1)
	}
	for _, tc := range []struct {
		name, more, tokens string
		want               bool
	}{
		{"open row left out", "", "1001", true},
		{"every row is full", "", "1000", false},
		{"open row sent", ", open_row: true", "1001", false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := files(t, inGroups(tc.more), inGroups(tc.more))
			code, stdout, stderr := kvferry("plan", "--prefill", f[0], "--decode", f[1], "--tokens", tc.tokens, "-o", "json")
			if code != 0 || strings.Contains(stdout, "nothing carries") || strings.Contains(stderr, lost) != tc.want {
				t.Errorf("plan: exit code %d, want the warning %q: %v\n%s", code, lost, tc.want, stderr)
			}
			code, stdout, _ = kvferry("check", "--prefill", f[0], "--decode", f[1])
			if warned := strings.Contains(stdout, "Not all of a request is sent:\n  - "+lost); code != 0 || warned != (tc.more == "") {
				t.Errorf("check: exit code %d, warning printed: %v\n%s", code, warned, stdout)
			}
		})
	}
}

// Check and plan report a component that only one side has.
func TestOneSidedComponentsAreReported(t *testing.T) {
	draft := replace("parallel:", "    - {name: draft, kind: paged, layers: 4-4, heads: 4, head_bytes: 8, dtype: bf16, optional: true}\nparallel:")
	for _, tc := range []struct{ name, prefill, decode, want string }{
		{"on decode", validFile, draft, "nothing carries `draft`: decode declares it and prefill does not"},
		{"on prefill", draft, validFile, "nothing carries `draft`: prefill declares it and decode does not"},
		{"on both", draft, draft, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := files(t, tc.prefill, tc.decode)
			for _, args := range [][]string{{"check"}, {"check", "-o", "json"}, {"plan", "--tokens", "10"}} {
				code, stdout, stderr := kvferry(append(args, "--prefill", f[0], "--decode", f[1])...)
				if out := stdout + stderr; code != 0 || strings.Contains(out, "nothing carries") != (tc.want != "") || !strings.Contains(out, tc.want) {
					t.Errorf("%s: exit code %d, want %q in\n%s", args, code, tc.want, out)
				}
			}
		})
	}
}
