package cli

import (
	"encoding/csv"
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

func checkServers(engine, model, prefill, decode string, more ...string) (code int, stdout, stderr string) {
	return kvferry(append([]string{"check", "--engine", engine, "--model", model, "--prefill-flags=" + prefill, "--decode-flags=" + decode}, more...)...)
}

func TestThePublicRecipesWorkTogether(t *testing.T) {
	extent.Slow(t)
	f, err := os.Open("../../tests/testdata/recipes.csv")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	rows, err := csv.NewReader(f).ReadAll()
	if err != nil || len(rows) < 2 {
		t.Fatalf("got %d rows and %v, want some and no error", len(rows), err)
	}
	for _, row := range rows[1:] {
		of := func(column string) string { return row[slices.Index(rows[0], column)] }
		for _, gpu := range []string{"h200", "gb200", "mi300x", "mi355x"} {
			if code, stdout, stderr := checkServers(of("engine"), of("model"), of("prefill_flags"), of("decode_flags"), "--prefill-gpu", gpu); code != 0 {
				t.Errorf("%s on %s: got exit code %d, want 0:\n%s%s", of("id"), gpu, code, stdout, stderr)
			}
		}
		// The flags are really read: another type of cache on one side does not pair.
		if code, stdout, _ := checkServers(of("engine"), of("model"), of("prefill_flags"), of("decode_flags")+" --kv-cache-dtype fp8_e5m2"); code != 2 {
			t.Errorf("%s with another type at decode: got exit code %d, want 2:\n%s", of("id"), code, stdout)
		}
	}
}

func TestSmallPagesAreOnlyAWarning(t *testing.T) {
	code, stdout, _ := checkServers("sglang", "llama-3.1-70b", "--tp 8", "--tp 8 --page-size 64")
	if code != 0 || !strings.Contains(stdout, "Warnings:\n  - prefill: pages below 4 KiB") {
		t.Errorf("got exit code %d, want 0 and a warning:\n%s", code, stdout)
	}
}

func TestServersGetTheOutputOfDeployments(t *testing.T) {
	var got checkJSON
	code, stdout, _ := checkServers("sglang", "deepseek-r1", "--tp 2 --page-size 64", "--tp 4 --page-size 64 --speculative-algorithm EAGLE", "-o", "json")
	if err := json.Unmarshal([]byte(stdout), &got); err != nil || code != 0 || !got.Compatible || len(got.Receivers) != 4 || len(got.Warnings) != 1 {
		t.Errorf("got exit code %d and %s, want 0, 4 receivers and a warning about the draft", code, stdout)
	}
	code, stdout, _ = checkServers("sglang", "deepseek-r1", "", "--enable-hisparse", "-o", "json")
	if err := json.Unmarshal([]byte(stdout), &got); err != nil || code != 2 || got.Compatible || len(got.Receivers) != 0 ||
		len(got.Reasons) != 1 || got.Reasons[0].Field != "--enable-hisparse" || got.Reasons[0].Decode != "set" {
		t.Errorf("got exit code %d and %s, want 2 and one reason", code, stdout)
	}
	if _, stdout, _ = checkServers("sglang", "deepseek-r1", "", "--enable-hisparse"); strings.Contains(stdout, "deployments work together") {
		t.Errorf("got %s, want a refusal", stdout)
	}
}

func TestWhatWasNotReadIsListed(t *testing.T) {
	const command = "vllm serve $MODEL_PATH -tp 2 $MORE"
	code, stdout, _ := checkServers("vllm", "", command, command, "--allow-unknown-model")
	for _, want := range []string{"What could be checked works", "Not checked:", "decode's command: $MODEL_PATH, $MORE", "--model can name one"} {
		if code != 0 || !strings.Contains(stdout, want) || strings.Contains(stdout, "deployments work together") {
			t.Errorf("got exit code %d and %s, want 0 and %q", code, stdout, want)
		}
	}
	var got checkJSON
	if _, stdout, _ = checkServers("vllm", "", command, command, "--allow-unknown-model", "-o", "json"); json.Unmarshal([]byte(stdout), &got) != nil || len(got.Unchecked) < 3 {
		t.Errorf("got %s, want the same in JSON", stdout)
	}
}

func TestAProviderThatIsRequiredMustBeAllowed(t *testing.T) {
	for flags, want := range map[string]int{"verbs tcp": 1, "shm verbs,tcp": 1, "verbs shm,tcp": 0, "tcp tcp": 0, "direct tcp": 0} {
		required, providers, _ := strings.Cut(flags, " ")
		if code, _, stderr := kvferry("config", "check", "--bind=127.0.0.1:7000", "--require", required, "--providers", providers); code != want {
			t.Errorf("%s: got exit code %d and %q, want %d", flags, code, stderr, want)
		}
	}
}

func TestTheTwoFormsOfCheckDoNotMix(t *testing.T) {
	for args, want := range map[string]string{
		"--model qwen3-8b --prefill-flags=--tp=2":                                     "--engine is missing",
		"--model qwen3-8b --prefill tp=1 --decode tp=1 --decode-gpu mi300x":           "--engine is missing",
		"--engine vllm --model qwen3-8b --prefill tp=2":                               "--prefill conflicts with --engine",
		"--engine trtllm --model qwen3-8b":                                            `--engine is "trtllm", want sglang or vllm`,
		"--engine vllm":                                                               "--model is missing",
		"--engine vllm --model qwen3-14b":                                             "the nearest are qwen3-",
		"--engine vllm --model Qwen/Qwen3-32C --prefill-flags=--model=Qwen/Qwen3-32B": "the nearest are qwen3-",
		"--engine vllm --model Qwen/Qwen3-32C":                                        "the nearest are qwen3-",
		"--engine vllm --prefill-flags=--model=/mnt/m":                                "--allow-unknown-model",
		"--engine vllm --model qwen3-8b --decode-gpu tpu":                             `--decode-gpu is "tpu", want one of a100`,
	} {
		if code, _, stderr := kvferry(strings.Fields("check " + args)...); code != 1 || !strings.Contains(stderr, want) {
			t.Errorf("%s: got exit code %d and %q, want 1 and %q", args, code, stderr, want)
		}
	}
}

// A file with components that are chunked, unsplit and in groups can be planned, and its cache arrives.
func TestAFileMayHaveChunksAndUnsplitGroups(t *testing.T) {
	extent.Slow(t)
	const model = `model:
  id: m
  components:
    - {name: k, kind: paged, layers: 2, heads: 1, head_bytes: 8, dtype: fp8_e4m3fnuz}
    - {name: local, kind: paged, layers: 2, heads: 1, head_bytes: 8, dtype: bf16, window: 24, chunked: true}
    - {name: index, kind: paged, layers: 2, heads: 1, head_bytes: 8, dtype: bf16, group: 1, unsplit: true}
`
	names := files(t, model+"page_tokens: 4\n", model+"page_tokens: 16\nparallel: {dcp: 2}\n")
	for _, command := range []string{"check", "plan --tokens 48 --expand", "plan --tokens 53 --prefix 7 -o json", "demo --rooms 8", "demo --rooms 8 --ring"} {
		if code, stdout, stderr := kvferry(append(strings.Fields(command), "--prefill", names[0], "--decode", names[1])...); code != 0 {
			t.Errorf("%s: got exit code %d, want 0:\n%s%s", command, code, stdout, stderr)
		}
	}
}

func TestWindowsLineEndsChangeNothing(t *testing.T) {
	for _, script := range []string{
		"vllm serve Qwen/Qwen3-32B \\\n  --kv-cache-dtype fp8 \\\n  -tp 2\n",
		"#!/bin/sh\n# prefill\nexport KVFERRY_WEIGHTS=a\nvllm serve Qwen/Qwen3-32B --kv-cache-dtype fp8\n\n",
		"vllm serve Qwen/Qwen3-32B --dtype 'bfloat16'\n",
		"args:\n- --disable-hybrid-kv-cache-manager\n",
	} {
		wantCode, want, _ := checkServers("vllm", "qwen3-32b", script, "-tp 2")
		windows := strings.ReplaceAll(script, "\n", "\r\n")
		for _, text := range []string{windows, strings.TrimRight(windows, "\n")} { // as from $(cat FILE)
			if code, stdout, stderr := checkServers("vllm", "qwen3-32b", text, "-tp 2"); code != wantCode || stdout != want || stderr != "" {
				t.Errorf("%q: got exit code %d and %s%s, want %d and %s", text, code, stdout, stderr, wantCode, want)
			}
		}
	}
}

func TestFlagsAfterAPipeAreWarnedOf(t *testing.T) {
	for _, c := range []struct {
		rest, dropped string
		code          int
	}{
		{`{{ .Values.extra | join " " }} --kv-cache-dtype fp8`, "--kv-cache-dtype", 0},
		{"--port {{ port | default(8000) | int }} -tp=2 --api-key=s3cret --kv_cache_dtype=fp8", "-tp, --kv_cache_dtype", 0},
		{"--allowed-media-domains a.test|b.test -sc.method mtp --no-enable-prefix-caching", "-sc.method, --no-enable-prefix-caching", 0},
		{"--kv-cache-dtype fp8 --port <1|2> --block-size 16", "--block-size", 2},
		{"2>&1 | grep -n --line-buffered x | tee -a log", "", 0},
		{"| tee log; echo --block-size 16", "", 0},
		{"& echo | cat --block-size 16", "", 0},
		{"--allowed-media-domains 'a|b' --kv-cache-dtype fp8", "", 2},
	} {
		for _, format := range []string{"text", "json"} {
			code, stdout, _ := checkServers("vllm", "qwen3-32b", "vllm serve Qwen/Qwen3-32B "+c.rest, "", "-o", format)
			_, after, _ := strings.Cut(stdout, "prefill: a | ends the command, so these flags were not read: ")
			if dropped, _, _ := strings.Cut(after, ". "); code != c.code || dropped != c.dropped {
				t.Errorf("%s: got exit code %d and %s, want %d and a warning of %q", c.rest, code, stdout, c.code, c.dropped)
			}
		}
	}
}
