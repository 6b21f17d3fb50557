package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kvferry/internal/base/nullcard"
	"kvferry/internal/lab/hostbench"
)

func TestBenchHostPrintsItsKeysAndKeepsProfiles(t *testing.T) {
	if measures(t); nullcard.Use == nil {
		t.Skip("built without cgo")
	}
	dir := t.TempDir()
	code, out, text := kvferry(strings.Fields("bench host --cases llama-vllm-16 --seconds 1 -o json --profile " + dir)...)
	if code != 0 || !strings.Contains(text, "1 of 1: measuring llama-vllm-16") {
		t.Fatalf("got exit code %d and %s", code, text)
	}
	checkOutput(t, "kvferry bench host -o json", out)
	var r hostbench.Result
	if err := json.Unmarshal([]byte(out), &r); err != nil || len(r.Cases) != 1 {
		t.Fatalf("got %s and error %v, want one case", out, err)
	}
	if c := r.Cases[0]; min(c.SenderNS, c.SerialNS, c.GBPerS) <= 0 {
		t.Errorf("got %+v, want figures above 0", c)
	}
	if _, err := os.Stat(filepath.Join(dir, "llama-vllm-16.pprof")); err != nil {
		t.Error(err)
	}
}

func TestBenchHostExplainsInvalidFlags(t *testing.T) {
	for flags, want := range map[string]string{
		"--cases gpt": "want llama-vllm-16, ",
		"--cases=":    "want at least one case",
		"--seconds 0": "--seconds is 0",
	} {
		if code, _, text := kvferry(strings.Fields("bench host " + flags)...); code != 1 || !strings.Contains(text, want) {
			t.Errorf("%s: got exit code %d and %q, want 1 and %q", flags, code, text, want)
		}
	}
}
