package cli

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
)

func TestDemoRejectsAnExplicitZero(t *testing.T) {
	for flag, want := range map[string]string{
		"--scale":            "--scale is 0, want more than 0 and at most 1000",
		"--rooms":            "--rooms is 0, want 1 to",
		"--layers":           "--layers is 0, want at least 1",
		"--decode-instances": "--decode-instances is 0, want 1 to 64",
	} {
		// The invalid time-out is checked last. It keeps a demo from starting if the zero is accepted.
		if code, stdout, stderr := kvferry("demo", flag, "0", "--timeout", "-1s"); code != exitFailure || !strings.Contains(stderr, want) {
			t.Errorf("exit code is %d, want %d, and %q in\n%s%s", code, exitFailure, want, stdout, stderr)
		}
	}
}

func TestJSONHasExactlyTheFieldsThatScriptsRelyOn(t *testing.T) {
	code, out, stderr := kvferry("demo", "--rooms", "3", "--layers", "2", "-o", "json")
	if code != 0 {
		t.Fatalf("exit code %d: %s", code, stderr)
	}
	if !strings.HasPrefix(stderr, "This demo starts ") {
		t.Errorf("got %q on stderr, want first what the demo does", stderr)
	}
	checkOutput(t, "kvferry demo -o json", out)
	var got map[string]any
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		t.Fatal(err)
	}
	want := []string{"bytes", "failed", "failures", "gb_per_s", "nodes", "p50_ms", "p99_ms", "planned_copies", "rooms", "seconds", "wrong_bytes"}
	var keys []string
	for k := range got {
		keys = append(keys, k)
	}
	if slices.Sort(keys); !slices.Equal(keys, want) {
		t.Fatalf("got %v, want %v", keys, want)
	}
	if got["failures"] == nil || len(got["nodes"].([]any)) != 4 {
		t.Fatalf("%s", out)
	}
	node := got["nodes"].([]any)[3].(map[string]any)
	if node["name"] != "decode-1" || node["role"] != "decode" || node["pid"] == nil || node["rooms"] == nil || node["bytes"] == nil || len(node) != 5 {
		t.Fatalf("%v", node)
	}
}

func TestDemoRejectsBadInputBeforeItStartsNodes(t *testing.T) {
	const header = "TIMESTAMP,ContextTokens\n"
	traces := files(t, header+"2023-11-16 18:17:03.97,10\n", header)
	for _, c := range []struct {
		args, want string
		code       int
	}{
		{"--model phi-4 --prefill tp=4", "10 heads", exitImpossible},
		{"--rooms 2 --trace " + traces[0], "has 1 requests, want 2", exitFailure},
		{"--trace " + traces[1], "has no requests", exitFailure},
		{"--provider udp", `--provider is "udp"`, exitFailure},
	} {
		if code, stdout, stderr := kvferry(strings.Fields("demo " + c.args)...); code != c.code || stdout != "" || !strings.Contains(stderr, c.want) {
			t.Errorf("%s: exit code %d, want %d and %q in\n%s%s", c.args, code, c.code, c.want, stdout, stderr)
		}
	}
}
