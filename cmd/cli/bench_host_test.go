package cli

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"kvferry/cmd/lab/hostbench"
	"kvferry/internal/nullcard"
)

// benchHost runs the command in a child, because a process keeps the null cards in the place of libibverbs.
func benchHost(t *testing.T, flags string) (code int, stdout, stderr string) {
	c := exec.CommandContext(t.Context(), os.Args[0], strings.Fields("bench host "+flags)...)
	var text strings.Builder
	c.Stderr = &text
	out, _ := c.Output()
	return c.ProcessState.ExitCode(), string(out), text.String()
}

func TestBenchHostPrintsItsKeysAndKeepsProfiles(t *testing.T) {
	if measures(t); nullcard.Use == nil {
		t.Skip("built without cgo")
	}
	dir := t.TempDir()
	code, out, text := benchHost(t, "--cases llama-vllm-16 --queued 3 --seconds 1 -o json --profile "+dir)
	if code != 0 || !strings.Contains(text, "1 of 1: measuring llama-vllm-16") {
		t.Fatalf("got exit code %d and %s", code, text)
	}
	checkOutput(t, "kvferry bench host -o json", out)
	var r hostbench.Result
	if err := json.Unmarshal([]byte(out), &r); err != nil || len(r.Cases) != 1 {
		t.Fatalf("got %s and error %v, want one case", out, err)
	}
	if c := r.Cases[0]; min(c.SenderNS, c.SerialNS, c.GBPerS, c.PrefillMS) <= 0 || c.Queued != 3 {
		t.Errorf("got %+v, want figures above 0, and 3 queued requests", c)
	}
	if _, err := os.Stat(filepath.Join(dir, "llama-vllm-16.pprof")); err != nil {
		t.Error(err)
	}
}

func TestBenchHostCutsADeploymentDownAndSaysSo(t *testing.T) {
	if measures(t); nullcard.Use == nil {
		t.Skip("built without cgo")
	}
	code, out, text := benchHost(t, "--example dynamo-glm5 --path peer --tokens 777,3333 --chunk 512 --together 4 --seconds 0.01")
	if code != 0 || !strings.Contains(text, "2 of 2: measuring dynamo-glm5 with 3333 tokens") {
		t.Fatalf("got exit code %d and %s", code, text)
	}
	for _, want := range []string{"SERIAL MS", "WIRE MS", "HEAP", "PREFILL MS", "DECODE MS", "peer   3,333", "Decode spans several hosts, and was cut down to one: tp 1, pp 1, dp 8"} {
		if !strings.Contains(out, want) || strings.Contains(out, "Prefill spans") {
			t.Errorf("got %s, want %q, and prefill as it is", out, want)
		}
	}
}

func TestBenchHostExplainsInvalidFlags(t *testing.T) {
	for flags, want := range map[string]string{
		"--cases gpt":                           "want llama-vllm-16, ",
		"--cases=":                              "want at least one case",
		"--seconds 0":                           "--seconds is 0",
		"--path tcp":                            "want direct, ring or peer",
		"--tokens 5,0":                          "--tokens is 0, want 1 to",
		"--chunk -1":                            "--chunk is -1",
		"--queued -1":                           "--queued is -1",
		"--together 0":                          "--together is 0",
		"--example none":                        `there is no example "none"`,
		"--model qwen3-8b":                      "--prefill is missing",
		"--example llmd-pd --cases deepseek-64": "--cases conflicts with",
	} {
		if code, _, text := kvferry(strings.Fields("bench host " + flags)...); code != 1 || !strings.Contains(text, want) {
			t.Errorf("%s: got exit code %d and %q, want 1 and %q", flags, code, text, want)
		}
	}
}
