package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const validFile = `model:
  id: m
  revision: "1"
  components:
    - {name: k, kind: paged, layers: 4, heads: 4, head_bytes: 8, dtype: bf16}
    - {name: v, kind: paged, layers: 0-3, heads: 4, head_bytes: 4, dtype: bf16}
parallel: {tp: 2, pp: 2, dp: 1}
pp_layers: [1, 3]
page_tokens: 4
layout: nhd
`

// files writes deployment files and returns their names.
func files(t *testing.T, texts ...string) []string {
	t.Helper()
	var out []string
	for n, text := range texts {
		name := filepath.Join(t.TempDir(), []string{"prefill.yaml", "decode.yaml"}[n])
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		out = append(out, name)
	}
	return out
}

func replace(old, with string) string { return strings.Replace(validFile, old, with, 1) }

const asJSON = "{\"model\":{\"id\":\"m\",\"revision\":\"1\",\"components\":[\n\t{\"name\":\"k\",\"kind\":\"paged\",\"layers\":4,\"heads\":4,\"head_bytes\":8,\"dtype\":\"bf16\"},\n" +
	"\t{\"name\":\"v\",\"kind\":\"paged\",\"layers\":\"0-3\",\"heads\":4,\"head_bytes\":4,\"dtype\":\"bf16\"}]},\n" +
	"\t\"parallel\":{\"tp\":1,\"pp\":1,\"dp\":2},\n\t\"page_tokens\":8,\"layout\":\"hnd\"}\n"

func TestCheckJSON(t *testing.T) {
	for _, tc := range []struct {
		name            string
		prefill, decode string
		code            int
		want            string
	}{
		{"compatible", validFile, asJSON, 0, `{
  "compatible": true,
  "reasons": [],
  "warnings": [
    {
      "field": "row_bytes",
      "component": "k",
      "prefill": "heads [0,2), row_stride 16, head_stride 8",
      "decode": "heads [0,4), row_stride 8, head_stride 64",
      "text": "rows of ` + "`k`" + ` are 8 bytes, and rows below 512 are slow to copy: start both sides with the same tp, cp and layout, or with layout hnd"
    },
    {
      "field": "row_bytes",
      "component": "v",
      "prefill": "heads [0,2), row_stride 8, head_stride 4",
      "decode": "heads [0,4), row_stride 4, head_stride 32",
      "text": "rows of ` + "`v`" + ` are 4 bytes, and rows below 512 are slow to copy: start both sides with the same tp, cp and layout, or with layout hnd"
    }
  ],
  "receivers": [
    {
      "rank": {
        "tp": 0,
        "pp": 0
      },
      "writers": [
        {
          "tp": 0,
          "pp": 0
        },
        {
          "tp": 1,
          "pp": 0
        },
        {
          "tp": 0,
          "pp": 1
        },
        {
          "tp": 1,
          "pp": 1
        }
      ]
    }
  ]
}
`},
		{"incompatible", validFile, replace("dtype: bf16", "dtype: f16"), 2, `{
  "compatible": false,
  "reasons": [
    {
      "field": "dtype",
      "component": "k",
      "prefill": "bf16",
      "decode": "f16",
      "text": "dtype of k differs: prefill caches bf16, decode f16: start both with the same cache dtype"
    }
  ],
  "receivers": []
}
`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := files(t, tc.prefill, tc.decode)
			code, stdout, stderr := kvferry("check", "--prefill", f[0], "--decode", f[1], "-o", "json")
			if code != tc.code || stdout != tc.want || stderr != "" {
				t.Errorf("exit code %d, want %d; stderr %q\n got %s\nwant %s", code, tc.code, stderr, stdout, tc.want)
			}
		})
	}
}

// A malformed deployment gives exit code 1, and an incompatible pair gives 2. The message locates the
// problem.
func TestCheckRefuses(t *testing.T) {
	for _, tc := range []struct {
		name            string
		prefill, decode string
		code            int
		want            []string // on stdout or stderr
	}{
		{"empty", validFile, "", 1, []string{"decode.yaml: the file is empty"}},
		{"no YAML", validFile, "model: [", 1, []string{"decode.yaml: yaml:"}},
		{"no mapping", validFile, "- 1\n", 1, []string{"decode.yaml:1: want fields (model, parallel"}},
		{"two documents", validFile, validFile + "---\n" + validFile, 1, []string{"want one document"}},
		{"unknown field", replace("layout: nhd", "layout: nhd\nlayuot: nhd"), validFile, 1, []string{"prefill.yaml:11: layuot: no such field"}},
		{"unknown field inside", replace("dtype: bf16}", "dtype: bf16, size: 3}"), validFile, 1, []string{"prefill.yaml:5: model.components[0].size: no such field"}},
		{"field twice", replace("layout: nhd", "layout: nhd\nlayout: nhd"), validFile, 1, []string{"layout: is given twice"}},
		{"missing field", replace("page_tokens: 4\n", ""), validFile, 1, []string{"page_tokens: is missing"}},
		{"missing field of a component", replace(", head_bytes: 8", ""), validFile, 1, []string{"model.components[0].head_bytes: is missing"}},
		{"unknown layout", replace("layout: nhd", "layout: hdn"), validFile, 1, []string{`layout: layout is "hdn", want nhd or hnd`}},
		{"unknown dtype", replace("dtype: bf16", "dtype: bf17"), validFile, 1, []string{`dtype is "bf17", want one of bf16 f16 f32`}},
		{"unknown kind", replace("kind: paged", "kind: pagged"), validFile, 1, []string{`kind is "pagged"`}},
		{"a number below 1", replace("tp: 2", "tp: 0"), validFile, 1, []string{"parallel.tp: is 0, want 1"}},
		{"a negative number", replace("heads: 4", "heads: -4"), validFile, 1, []string{"model.components[0].heads: is -4"}},
		{"not a number", replace("page_tokens: 4", "page_tokens: many"), validFile, 1, []string{`page_tokens: is "many", want a whole number`}},
		{"a huge number", replace("page_tokens: 4", "page_tokens: 99999999999999999999"), validFile, 1, []string{"page_tokens: is"}},
		{"pp_layers of the wrong length", replace("[1, 3]", "[4]"), validFile, 1, []string{"pp_layers has 1 entries, want 2"}},
		{"pp_layers with the wrong sum", replace("[1, 3]", "[1, 4]"), validFile, 1, []string{"pp_layers sum to 5 layers, want the 4"}},
		{"pp_layers below 1", replace("[1, 3]", "[0, 4]"), validFile, 1, []string{"pp_layers[0]: is 0"}},
		{"no pp_layers", replace("[1, 3]", "[]"), validFile, 1, []string{"pp_layers: has 0 entries"}},
		{"more stages than layers", replace("pp: 2, dp: 1}\npp_layers: [1, 3]", "pp: 5, dp: 1}"), validFile, 1, []string{"parallel.pp: pp is 5 stages, want at most the 4"}},
		{"a component twice", replace("name: v", "name: k"), validFile, 1, []string{`model.components[1].name: component "k" is given twice`}},
		{"a layer twice", replace("layers: 0-3", "layers: 0-3,2"), validFile, 1, []string{"has layer 2 twice"}},
		{"a layer twice, in quotes", replace("layers: 0-3", "layers: \"0-3,2\""), validFile, 1, []string{"has layer 2 twice"}},
		{"a list of layers without quotes", replace("layers: 0-3", "layers: 0,1-2,3"), validFile, 0, []string{"work together"}},
		{"layers of another YAML type", replace("layers: 4", "layers: !x 4"), validFile, 1, []string{"want a count or a list"}},
		{"layers backwards", replace("layers: 0-3", "layers: 3-0"), validFile, 1, []string{"begins at 3 and ends at 0"}},
		{"very many layers", replace("layers: 4", "layers: 2000000000"), validFile, 1, []string{"model.components[0].layers: is 2000000000"}},
		{"all at once", replace("tp: 2", "tp: 0"), replace("dtype: bf16", "dtype: x"), 1, []string{"parallel.tp: is 0", `dtype is "x"`}},
		{"exit code 1 takes precedence over 2", replace("tp: 2", "tp: 3"), replace("page_tokens: 4", "page_tokens: 0"), 1, []string{"page_tokens: is 0"}},
		{"heads not divisible by tp", replace("tp: 2", "tp: 3"), validFile, 2, []string{"prefill: k has 4 heads, which cannot be divided by tp 3", "prefill: v has 4 heads"}},
		{"a fault of one side and a mismatch are both reported", replace("tp: 2", "tp: 3"), replace("id: m", "id: other"), 2, []string{"k has 4 heads", `prefill serves "m", decode "other"`}},
		{"a revision on one side", validFile, replace("  revision: \"1\"\n", ""), 2, []string{`model revision differs: prefill has "1", decode ""`}},
		{"a component on one side", validFile, replace("    - {name: v, kind: paged, layers: 0-3, heads: 4, head_bytes: 4, dtype: bf16}\n", ""), 2, []string{"prefill has component v, decode does not"}},
		{"other layers", validFile, replace("layers: 4", "layers: 5") + "# 5 layers\n", 1, []string{"pp_layers sum to 4 layers, want the 5"}},
		{"an optional component on one side", replace("head_bytes: 4, dtype: bf16}", "head_bytes: 4, dtype: bf16, optional: true}"),
			replace("    - {name: v, kind: paged, layers: 0-3, heads: 4, head_bytes: 4, dtype: bf16}\n", ""), 0, []string{"work together"}},
		{"JSON with tabs", validFile, asJSON, 0, []string{"work together", "metadata row", "k, v"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := files(t, tc.prefill, tc.decode)
			code, stdout, stderr := kvferry("check", "--prefill", f[0], "--decode", f[1])
			if code != tc.code {
				t.Errorf("exit code is %d, want %d: %s%s", code, tc.code, stdout, stderr)
			}
			for _, want := range tc.want {
				if !strings.Contains(stdout+stderr, want) {
					t.Errorf("no %q in\n%s%s", want, stdout, stderr)
				}
			}
		})
	}
}

// If CP ranks interleave the tokens, check shows each pair of ranks with only its share of the bytes per
// token, even for a sliding window. If they hold ranges of pages, check shows the full bytes per token, and
// notes that only the pages that both ranks hold are sent.
func TestCheckCountsTheBytesOfATokenOnce(t *testing.T) {
	window := replace("dtype: bf16}\n    - {name: v", "dtype: bf16, window: 100}\n    - {name: v")
	shared := func(text, cp string) string {
		return strings.Replace(strings.Replace(text, "tp: 2, pp: 2, dp: 1", cp, 1), "pp_layers: [1, 3]\n", "", 1)
	}
	for _, tc := range []struct{ name, prefill, decode, want string }{
		{"an interleaved window", shared(window, "cp: 2, cp_split: tokens/2"), shared(window, "cp: 2, cp_split: tokens"), "[0,4)  32 (last 100)\n"}, // a quarter of 128 bytes
		{"ranges of pages", shared(validFile, "cp: 2, cp_split: pages"), shared(validFile, "cp: 1"), "[0,4)  192 (only pages that both ranks hold)\n"},
		{"ranges of pages at decode", shared(validFile, "cp: 1"), shared(validFile, "cp: 2, cp_split: pages"), "[0,4)  192 (only pages that both ranks hold)\n"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := files(t, tc.prefill, tc.decode)
			if code, stdout, stderr := kvferry("check", "--prefill", f[0], "--decode", f[1]); code != 0 || !strings.Contains(stdout, tc.want) {
				t.Errorf("exit code %d, no %q in\n%s%s", code, tc.want, stdout, stderr)
			}
		})
	}
}

func TestShortForm(t *testing.T) {
	for _, tc := range []struct {
		name                   string
		model, prefill, decode string
		code                   int
		want                   string
	}{
		{"defaults", "Llama-3.1-8B", "tp=1", "dp=1", 0, "tp 1, pp 1, dp 1, pages of 16 tokens, nhd"},
		{"everything", "qwen3-8b", "tp=2,pp=2,dp=2,page=64,layout=hnd,pp_layers=15,21", "tp=4", 0, "tp 2, pp 2, dp 2, pages of 64 tokens, hnd"},
		{"pp_layers in the middle", "qwen3-8b", "pp=2,pp_layers=15,21,tp=4", "tp=4", 0, "0-14"},
		{"heads not divisible by tp", "phi-4", "tp=4", "tp=2", 2, "k has 10 heads, which cannot be divided by tp 4"},
		{"no model", "", "tp=2", "tp=2", 1, `the short form "tp=2" needs --model`},
		{"unknown model", "gpt", "tp=2", "tp=2", 1, `there is no model "gpt", want one of llama-3.1-8b`},
		{"unknown field", "qwen3-8b", "tp=2,ep=2", "tp=2", 1, "--prefill: ep: no such field"},
		{"field twice", "qwen3-8b", "tp=2,tp=2", "tp=2", 1, "--prefill: tp is given twice"},
		{"dcp and cp", "qwen3-8b", "tp=1", "cp=4,dcp=2", 1, "dcp and cp are both set, want one"},
		{"cp and dcp", "qwen3-8b", "tp=1", "dcp=4,cp=2", 1, "dcp and cp are both set, want one"},
		{"dcp and a split", "qwen3-8b", "tp=1", "dcp=4,cp_split=pages", 1, "want tokens or tokens/N because dcp is set"},
		{"not a boolean", "qwen3-8b", "dp_attention=maybe", "tp=1", 1, `dp_attention: is "maybe", want true or false`},
		{"no value", "qwen3-8b", "tp=2,hnd", "tp=2", 1, `got "hnd", want a field with a value`},
		{"below 1", "qwen3-8b", "tp=0", "tp=2", 1, "--prefill: tp: is 0"},
		{"layout", "qwen3-8b", "layout=x", "tp=2", 1, `layout is "x"`},
		{"pp_layers with the wrong sum", "qwen3-8b", "pp=2,pp_layers=15,20", "tp=2", 1, "sum to 35 layers, want the 36"},
		{"more stages than layers", "qwen3-8b", "pp=37", "tp=2", 1, "at most the 36 layers"},
		{"no such file", "qwen3-8b", "nowhere.yaml", "tp=2", 1, "--prefill: open nowhere.yaml"},
		{"an endless file", "qwen3-8b", "/dev/zero", "tp=2", 1, "/dev/zero has more than 1048576 bytes"},
		{"no decode", "qwen3-8b", "tp=2", "", 1, "--decode is missing"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			code, stdout, stderr := kvferry("check", "--model", tc.model, "--prefill", tc.prefill, "--decode", tc.decode)
			if code != tc.code || !strings.Contains(stdout+stderr, tc.want) {
				t.Errorf("exit code is %d, want %d, and %q in\n%s%s", code, tc.code, tc.want, stdout, stderr)
			}
		})
	}
	if code, _, stderr := kvferry("check", "--model", "qwen3-8b", "--prefill", "tp=2", "--decode", "tp=2", "-o", "xml"); code != 1 || !strings.Contains(stderr, `--output is "xml"`) {
		t.Errorf("exit code is %d: %s", code, stderr)
	}
}

func TestPlanArguments(t *testing.T) {
	for _, tc := range []struct {
		name string
		args string
		code int
		want string
	}{
		{"no tokens", "", 1, "--tokens is 0, want 1"},
		{"negative tokens", "--tokens -1", 1, "--tokens is -1"},
		{"prefix beyond tokens", "--tokens 10 --prefix 11", 1, "--prefix is 11, want 0 to 10"},
		{"negative prefix", "--tokens 10 --prefix -1", 1, "--prefix is -1"},
		{"too few pages", "--tokens 40 --src-pages 3,4", 1, "--src-pages has 2 pages, want 3 for tokens [0,40) in pages of 16"},
		{"too many pages", "--tokens 40 --prefix 20 --dst-pages 0-9", 1, "--dst-pages has 10 pages, want 2 for tokens [20,40) in pages of 16"},
		{"very many pages", "--tokens 40 --src-pages 0-4294967290", 1, "--src-pages has 4294967291 pages, want at most 4194304"},
		{"a page twice", "--tokens 40 --src-pages 3,7,3", 1, "--src-pages has page 3 twice"},
		{"a page twice in a range", "--tokens 40 --src-pages 3,2-3", 1, "--src-pages has page 3 twice"},
		{"no number", "--tokens 40 --src-pages 3,x,4", 1, `has "x", want numbers`},
		{"a range backwards", "--tokens 40 --src-pages 7-5", 1, "begins at 7 and ends at 5"},
		{"a page beyond 32 bits", "--tokens 4 --src-pages 4294967295", 1, "want at most 4294967294"},
		{"the highest page number", "--tokens 4 --src-pages 4294967294", 0, ""},
		{"nothing to send", "--tokens 40 --prefix 40", 0, "{\"copies\":[]}\n"},
		{"pages for nothing to send", "--tokens 40 --prefix 40 --dst-pages 1", 1, "--dst-pages has 1 page, want 0"},
		{"unknown flag", "--tokens 40 --nonsense", 1, "nonsense"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			args := append([]string{"plan", "--model", "llama-3.1-8b", "--prefill", "tp=2", "--decode", "tp=4", "-o", "json"}, strings.Fields(tc.args)...)
			code, stdout, stderr := kvferry(args...)
			if code != tc.code || !strings.Contains(stdout+stderr, tc.want) {
				t.Errorf("exit code is %d, want %d, and %q in\n%s%s", code, tc.code, tc.want, stdout, stderr)
			}
		})
	}
	// Plan reports a page list of the wrong length (exit code 1) ahead of incompatible sides (exit code 2).
	// Each list here has the right length for its decode side, so plan must report the incompatibility.
	for decode, list := range map[string]string{"tp=1": "0-3", "tp=1,dcp=2": "0-1", "cp=2,cp_split=pages": "0-3"} {
		code, stdout, stderr := kvferry("plan", "--model", "deepseek-v2-lite", "--prefill", "tp=1,dtype=fp8_e4m3", "--decode", decode+",page=16", "--tokens", "64", "--dst-pages", list)
		if code != exitImpossible {
			t.Errorf("%s: exit code is %d, want %d\n%s%s", decode, code, exitImpossible, stdout, stderr)
		}
	}
	// A CP rank whose tokens all lie within the prefix gets none of the pages in --dst-pages.
	for _, tc := range []struct{ page, list string }{{"1", "0-15"}, {"16", "7"}} {
		code, stdout, stderr := kvferry("plan", "--model", "llama-3.1-8b", "--prefill", "tp=1", "--decode", "cp=2,cp_split=pages,page="+tc.page,
			"--tokens", "64", "--prefix", "48", "--dst-pages", tc.list)
		if code != 0 || !strings.Contains(stdout, "16 tokens from token 48 on: 2097152 bytes") {
			t.Errorf("pages of %s: exit code %d, %s%s", tc.page, code, stdout, stderr)
		}
	}
	if code, stdout, stderr := kvferry("plan", "--model", "phi-4", "--prefill", "tp=4", "--decode", "tp=1", "--tokens", "4"); code != 2 || stdout != "" || !strings.Contains(stderr, "10 heads") {
		t.Errorf("incompatible deployments: exit code %d, %q, %q", code, stdout, stderr)
	}
}

// If pages are grouped by head, the offset of each head depends on the pool size.
func TestPlanNamesThePoolThatOffsetsDependOn(t *testing.T) {
	f := files(t, replace("layout: nhd", "layout: layer,head,page,row"), validFile)
	_, _, stderr := kvferry("plan", "--prefill", f[0], "--decode", f[1], "--tokens", "10")
	if want := "prefill stores all pages of a head together, so offsets depend on the pool size; this plan assumes 3 pages\n"; stderr != want {
		t.Errorf("got %q, want %q", stderr, want)
	}
}

func TestPlanGolden(t *testing.T) {
	f := files(t, replace("layers: 4, heads: 4", "layers: 4, heads: 4, optional: true"), replace("    - {name: k, kind: paged, layers: 4, heads: 4, head_bytes: 8, dtype: bf16}\n", ""))
	const head = `{"writer":{"tp":0,"pp":0},"receiver":{"tp":0,"pp":0},"component":"v","layer":0,`
	for _, tc := range []struct {
		name, args string
		want       string // the copies of the first tensor
	}{
		{"contiguous on both sides", "--tokens 10 --src-pages 3,7,8 --dst-pages 0,1,2",
			head + `"src_offset":96,"dst_offset":0,"rows":1,"row_bytes":32,"src_stride":0,"dst_stride":0},` + "\n" +
				head + `"src_offset":224,"dst_offset":32,"rows":1,"row_bytes":48,"src_stride":0,"dst_stride":0}`},
		{"from a prefix", "--tokens 10 --prefix 6 --src-pages 3,7,8 --dst-pages 5-6",
			head + `"src_offset":240,"dst_offset":176,"rows":1,"row_bytes":32,"src_stride":0,"dst_stride":0}`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			code, stdout, stderr := kvferry(append([]string{"plan", "--prefill", f[0], "--decode", f[1], "-o", "json"}, strings.Fields(tc.args)...)...)
			if code != 0 || !strings.HasPrefix(stdout, "{\"copies\":[\n"+tc.want+",\n") {
				t.Errorf("exit code %d %s\n got %s\nwant %s", code, stderr, stdout, tc.want)
			}
		})
	}
	code, stdout, _ := kvferry("plan", "--model", "llama-3.1-8b", "--prefill", "tp=2", "--decode", "tp=4", "--tokens", "20")
	if want := "pp 0 tp 0  pp 0 tp 1  k          0-31    512         0           20    512        1024        512"; code != 0 || !strings.Contains(stdout, want) {
		t.Errorf("no %q in\n%s", want, stdout)
	}
}

func TestHelpHasExamples(t *testing.T) {
	for _, command := range []string{"check", "plan"} {
		code, stdout, _ := kvferry(command, "--help")
		for _, want := range []string{"Examples:", "--prefill", "kvferry " + command + " --model", "Exit codes:"} {
			if code != 0 || !strings.Contains(stdout, want) {
				t.Errorf("%s --help: no %q in\n%s", command, want, stdout)
			}
		}
	}
}

func TestOnlyTheHelpTopicHasTheFormatOfDeployments(t *testing.T) {
	const field, topic = "page_tokens:", "kvferry help deployments"
	if code, stdout, _ := kvferry("help", "deployments"); code != 0 || !strings.Contains(stdout, field) {
		t.Errorf("%s: got exit code %d and\n%s\nwant 0 and %q", topic, code, stdout, field)
	}
	for _, command := range []string{"check", "demo", "plan", "bench plan"} {
		if _, stdout, _ := kvferry(strings.Fields(command + " --help")...); strings.Contains(stdout, field) || !strings.Contains(stdout, topic) {
			t.Errorf("%s --help: got\n%s\nwant %q in place of the format", command, stdout, topic)
		}
	}
}

func TestNoRowTokensDividesTheSampleLength(t *testing.T) {
	for rowTokens := 2; rowTokens <= 1<<16; rowTokens++ {
		if sampleLength%rowTokens == 0 {
			t.Fatalf("check would omit a slot component with row_tokens %d", rowTokens)
		}
	}
}
