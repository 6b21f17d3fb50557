package cli

import (
	"encoding/csv"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

// engine=NAME names the server software, sglang or vllm. Sizes such as tp and cp then have the same meaning
// as that server's flags.
func TestSizesFollowTheNamedEnginesConventions(t *testing.T) {
	for _, tc := range []struct {
		name, model, side string
		code              int
		want              string
	}{
		{"vLLM's dcp uses the ranks of tp", "deepseek-r1", "engine=vllm,tp=8,dcp=8", 0, "tp 1, pp 1, dp 1, cp 8 (tokens), pages of 16 tokens, nhd: 8 ranks"},
		{"dcp adds ranks if engine= is not given", "deepseek-r1", "tp=8,dcp=8", 0, "tp 8, pp 1, dp 1, cp 8 (tokens), pages of 16 tokens, nhd: 64 ranks"},
		{"interleaved by blocks", "deepseek-r1", "engine=vLLM,tp=16,dcp=4,cp_split=tokens/16", 0, "tp 4, pp 1, dp 1, cp 4 (tokens/16), pages of 16 tokens, nhd: 16 ranks"},
		{"vLLM's prefill context parallelism adds ranks and interleaves tokens", "deepseek-r1", "engine=vllm,tp=8,cp=2", 0, "tp 8, pp 1, dp 1, cp 2 (tokens), pages of 16 tokens, nhd: 16 ranks"},
		{"SGLang's cp uses the ranks of tp", "deepseek-r1", "engine=sglang,tp=8,cp=8", 0, "tp 1, pp 1, dp 1, cp 8 (copies), pages of 16 tokens, nhd: 8 ranks"},
		{"SGLang's cp shares its ranks with dp attention", "deepseek-r1", "engine=sglang,tp=16,dp=2,dp_attention=true,cp=4", 0, "tp 4, pp 1, dp 2 (dp attention: tp 2 in each), cp 4 (copies), pages of 16 tokens, nhd: 16 ranks"},
		{"vLLM's dp gives each dp group its own tp ranks", "deepseek-r1", "engine=vllm,tp=2,dp=8", 0, "tp 2, pp 1, dp 8, pages of 16 tokens, nhd: 16 ranks"},
		{"with vLLM's dp attention, tp is the size of one dp group", "qwen3-8b", "engine=vllm,tp=4,dp=4,dp_attention=true", 0, "tp 4, pp 1, dp 4, pages of 16 tokens, nhd: 16 ranks"},
		{"vLLM's dp need not divide tp", "deepseek-r1", "engine=vllm,tp=1,dp=8,dp_attention=true", 0, "tp 1, pp 1, dp 8, pages of 16 tokens, nhd: 8 ranks"},
		{"dcp 1 is ignored", "deepseek-r1", "engine=sglang,tp=8,cp=2,dcp=1", 0, "tp 4, pp 1, dp 1, cp 2 (copies), pages of 16 tokens, nhd: 8 ranks"},
		{"dcp 1 is ignored with copies", "deepseek-r1", "engine=vllm,tp=8,cp=2,dcp=1,cp_split=copies", 0, "cp 2 (copies), pages of 16 tokens, nhd: 16 ranks"},
		{"cp 1 is ignored", "deepseek-r1", "engine=vllm,tp=8,cp=1,dcp=8", 0, "tp 1, pp 1, dp 1, cp 8 (tokens), pages of 16 tokens, nhd: 8 ranks"},
		{"cp beside dcp", "deepseek-r1", "engine=sglang,tp=8,cp=2,dcp=2", 1, "dcp and cp are both set, want one"},
		{"dcp needs replicated heads", "qwen3-32b", "engine=vllm,tp=8,dcp=2", 1, "tp 8 has only 1 for each of the 8 heads of `k`"},
		{"state is divided over all ranks", "kimi-k3", "engine=sglang,tp=16,dcp=16", 0, "tp 1, pp 1, dp 1, cp 16 (tokens, state by heads), pages of 16 tokens, nhd: 16 ranks"},
		{"state is divided over all ranks of one dp group", "kimi-k3", "engine=sglang,tp=16,dp=4,dp_attention=true,dcp=2", 0, "tp 8, pp 1, dp 4 (dp attention: tp 2 in each), cp 2 (tokens, state by heads)"},
		{"state heads not divisible by the ranks", "kimi-k3", "engine=sglang,tp=64,dcp=64", 2, "ssm has 96 heads, which cannot be divided by tp 64"},
		{"rows of several tokens", "deepseek-v4-flash", "engine=sglang,tp=8,dcp=8", 1, "how sglang splits `c4`, which has 4 tokens per row"},
		{"tp not divisible by cp", "deepseek-r1", "engine=sglang,tp=6,cp=4", 1, "tp 6 is not a multiple of the 4 ranks"},
		{"explicit copies", "deepseek-r1", "engine=vllm,tp=8,cp=2,cp_split=copies", 0, "cp 2 (copies)"},
		{"copies beside dcp", "deepseek-r1", "dcp=2,cp_split=copies", 1, "cp_split is copies, want tokens or tokens/N"},
		{"an unknown engine", "deepseek-r1", "engine=tgi", 1, `engine: got "tgi", want one of sglang, vllm`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			code, stdout, stderr := kvferry("check", "--model", tc.model, "--prefill", tc.side, "--decode", "tp=1")
			if code != tc.code || !strings.Contains(stdout+stderr, tc.want) {
				t.Errorf("exit code is %d, want %d, and %q in\n%s%s", code, tc.code, tc.want, stdout, stderr)
			}
		})
	}
}

// collected lists the published deployments that cannot be checked, with the reason.
var collected = map[string]string{
	"sglang-gb200-1": "no sizes", "sglang-gb200-2": "no sizes", "k2-128h200": "no sizes", "study-104h800": "no model",
	"sglang-pp-dsv31": "no sizes", "sglang-pp-qwen235": "no sizes", "user-glm5.2-pp2": "no sizes", "user-glm5.2-dp32": "no sizes",
	"mooncake-rbg": "no model",
}

// Every published deployment that states its model and sizes must pass check.
func TestCollectedDeploymentsAreAccepted(t *testing.T) {
	f, err := os.Open("../../tests/testdata/deployments.csv")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	rows, err := csv.NewReader(f).ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	models := map[string]string{ // entries that are not plain model names
		"DeepSeek-V3/R1": "deepseek-v3", "Qwen3.5 (hybrid)": "qwen3.5-35b-a3b", "Nemotron-3-Super-120B FP8": "nemotron-3-super-120b-a12b",
		"DeepSeek": "", "(Qwen3 class)": "",
	}
	for _, row := range rows[1:] {
		t.Run(row[0], func(t *testing.T) {
			extent.OneIn(t, 4)
			field := func(name string) string { return row[slices.Index(rows[0], name)] }
			model, odd := models[field("model")]
			if !odd {
				model, _, _ = strings.Cut(field("model"), " ")
			}
			got := "no model"
			if model != "" {
				got = checkCollected(model, field)
			}
			if want := collected[row[0]]; got != want {
				t.Errorf("%s: %q, want %q", model, got, want)
			}
		})
	}
}

// This is the control of the test above.
func TestARowWithUnevenHeadsIsRefused(t *testing.T) {
	uneven := map[string]string{"p_tp": "3", "d_tp": "2"}
	if checkCollected("llama-3.1-70b", func(name string) string { return uneven[name] }) == "" {
		t.Error("8 heads on 3 ranks are accepted")
	}
}

// checkCollected runs check for every combination of sizes in a row. It returns "" if all pass.
func checkCollected(model string, field func(name string) string) string {
	prefill, decode := sidesOf("p", field), sidesOf("d", field)
	if len(prefill) == 0 || len(decode) == 0 {
		return "no sizes"
	}
	for _, p := range prefill {
		for _, d := range decode {
			if code, stdout, stderr := kvferry("check", "--model", model, "--prefill", p, "--decode", d); code != 0 {
				return p + " to " + d + ": " + stdout + stderr
			}
		}
	}
	return ""
}

var (
	// sizes matches one of the numbers of a field such as "8/16/32" or "1 or 4".
	sizes = regexp.MustCompile(`\d+`)

	// pagesOfSides matches different page sizes per side, such as "P 32 / D 16".
	pagesOfSides = regexp.MustCompile(`^P (?P<p>\d+) / D (?P<d>\d+)$`)
)

// sidesOf returns one short form for each size that a row lists for a side, "p" or "d".
func sidesOf(side string, field func(name string) string) []string {
	engine, _, _ := strings.Cut(strings.ToLower(field("engine")), " ")
	all := func(name string) []int {
		var out []int
		for _, s := range sizes.FindAllString(field(side+"_"+name), -1) {
			n, _ := strconv.Atoi(s)
			out = append(out, n)
		}
		return out
	}
	or := func(list []int, n int) []int {
		if len(list) == 0 {
			return []int{n}
		}
		return list
	}
	if len(all("tp")) == 0 && len(all("dp")) == 0 {
		return nil
	}
	rest := ""
	if slices.Contains([]string{"sglang", "vllm"}, engine) {
		rest += ",engine=" + engine
	}
	if pages := pagesOfSides.FindStringSubmatch(field("page_or_block")); pages != nil {
		rest += ",page=" + pages[pagesOfSides.SubexpIndex(side)]
	} else if page, err := strconv.Atoi(field("page_or_block")); err == nil {
		rest += fmt.Sprintf(",page=%d", page)
	}
	if dtype := field("kv_dtype"); dtype != "" && !strings.ContainsAny(dtype, " /") {
		rest += ",dtype=" + dtype
	}
	gpus, err := strconv.Atoi(field(side + "_gpus_each"))
	several := err != nil // the row lists several GPU counts, one per size
	var out []string
	for _, pp := range or(all("pp"), 1) {
		for _, tp := range or(all("tp"), gpus/pp) { // without tp, dp attention spans all GPUs
			for _, dp := range or(all("dp"), 1) {
				short := fmt.Sprintf("tp=%d,pp=%d,dp=%d,dp_attention=%v", tp, pp, dp, dp > 1 && (several || tp*pp == gpus)) + rest
				out = append(out, short)
				if dcp := field("d_dcp"); side == "d" && dcp == strconv.Itoa(tp) && dp == 1 {
					out = append(out, short+",dcp="+dcp)
				}
			}
		}
	}
	return out
}
