package servers

import (
	"strings"
	"testing"
)

// outcome is what a verdict says about one flag.
type outcome string

const accepted, refused, leftOpen outcome = "accepted", "refused", "left open"

// wantOutcome judges two commands in both orders. Any reason must name the flag.
func wantOutcome(t *testing.T, engine, model, one, other, flag string, want outcome) {
	t.Helper()
	for _, flags := range [][2]string{{one, other}, {other, one}} {
		v, err := Judge(engine, model, command(flags[0]), command(flags[1]))
		if err != nil {
			t.Fatal(err)
		}
		got := accepted
		if strings.Contains(strings.Join(v.Unchecked, "\n"), flag) {
			got = leftOpen
		}
		for _, r := range v.Reasons {
			got = refused
			if !strings.Contains(r.Text, flag) {
				t.Errorf("%s %q: got the reason %q, want one with %s", model, flags, r.Text, flag)
			}
		}
		if got != want {
			t.Errorf("%s %q: got %s (%v, %q), want %s", model, flags, got, v.Reasons, v.Unchecked, want)
		}
	}
}

func TestLongRoPEMustTakeTheSameFactorsAndScale(t *testing.T) {
	const (
		limit, overrides = "--max-model-len", "--hf-overrides"
		extended         = overrides + ".max_position_embeddings "
		plain            = overrides + ".rope_parameters.rope_type default "
		original         = `"original_max_position_embeddings": 4096, `
		factors          = `"short_factor": [1], "long_factor": [2]`
	)
	model := func(outer, rope string) string {
		return `{"max_position_embeddings": 131072, ` + qwen + `, ` + outer + `"rope_scaling": {` + rope + `}}`
	}
	withModels(t, map[string]string{
		"phi/config.json":      model(original, `"type": "longrope", `+factors),
		"su/config.json":       model(original, `"type": "su", `+factors),
		"windowed/config.json": model(original+`"sliding_window": 2047, `, `"type": "longrope", `+factors),
		"inner/config.json":    model("", original+`"rope_type": "longrope", `+factors),
		"scaled/config.json":   model(original, `"type": "longrope", "short_mscale": 1.2, "long_mscale": 1.2, `+factors),
		"equal/config.json":    model(original, `"type": "longrope", "short_factor": [1], "long_factor": [1.0]`),
		"yarn/config.json":     model(original, `"type": "yarn", "factor": 32`),
	})
	for _, c := range []struct {
		model, one, other, flag string
		want                    outcome
	}{
		{"phi", limit + " 4096", limit + " 4097", limit, refused},
		{"phi", "", limit + " 4.1k", limit, refused},
		{"phi", "", limit + " 4K", limit, accepted},
		{"phi", limit + " 8192", limit + " 128K", limit, accepted},
		{"phi", limit + " auto", limit + " 200", limit, accepted},
		{"phi", limit + " -1", limit + " 8192", limit, refused},
		{"phi", limit + " $LENGTH", "", limit, leftOpen},
		{"phi", "-tp 2 $MORE", limit + " 8192", limit, leftOpen},
		{"phi", plain, plain + limit + " 8192", limit, accepted},
		{"su", "", limit + " 8192", limit, refused},
		{"windowed", "", limit + " 8192", limit, refused},
		{"inner", "", limit + " 8192", limit, accepted},
		{"inner", limit + " auto", limit + " 4096", limit, refused},
		{"equal", "", limit + " 8192", limit, accepted},
		{"yarn", "", extended + "9000 " + limit + " 8192", limit, accepted},
		{"phi", "", extended + "131072", overrides, accepted},
		{"phi", "", extended + "2097152", overrides, refused},
		{"equal", "", extended + "4096", overrides, refused},
		{"scaled", "", extended + "8192", overrides, accepted},
	} {
		wantOutcome(t, "vllm", c.model, c.one, c.other, c.flag, c.want)
	}
}

func TestSGLangMustLoadTheSameScales(t *testing.T) {
	const flag, fp8, e5m2 = "--quantization-param-path", "--kv-cache-dtype fp8_e4m3 ", "--kv-cache-dtype fp8_e5m2 "
	const a, b = fp8 + flag + " a.json ", fp8 + flag + " b.json "
	for _, c := range []struct {
		one, other string
		want       outcome
	}{
		{a, a, accepted},
		{a, a + "--dp 2", accepted},
		{fp8, fp8 + "--tp 2 --quantization fp8", accepted},
		{flag + " a.json", "", accepted},
		{e5m2 + flag + " a.json", e5m2, accepted},
		{a, fp8, refused},
		{"mi300x:" + a, fp8, refused},
		{a, a + "--tp 2", refused},
		{a, b, leftOpen},
		{a, b + "--tp 2", leftOpen},
		{a + "--tp 2", a + "--tp 2 --dp 2 --enable-dp-attention", leftOpen},
		{a, fp8 + "$MORE", leftOpen},
		{fp8 + flag + " $FILE", fp8 + flag + " $FILE --tp 2", leftOpen},
	} {
		wantOutcome(t, "sglang", "qwen3-32b", c.one, c.other, flag, c.want)
	}
}
