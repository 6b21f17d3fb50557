package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kvferry/cmd/lab/clusterbench"
)

func TestBenchClusterPrintsItsKeysAndKeepsLogs(t *testing.T) {
	measures(t)
	dir := t.TempDir()
	code, out, text := kvferry(strings.Fields("bench cluster --nodes 4 --ranks 2 --engines with --settle 0s --used-before 1ms --seconds 0.1 -o json --logs " + dir + " -- --providers tcp")...)
	if code != 0 || !strings.Contains(text, "4 nodes, 4 engines: idling") || !strings.Contains(text, "using the pairs") {
		t.Fatalf("got exit code %d and %s", code, text)
	}
	checkOutput(t, "kvferry bench cluster -o json", out)
	var r clusterbench.Result
	if err := json.Unmarshal([]byte(out), &r); err != nil || len(r.Clusters) != 1 {
		t.Fatalf("got %s and error %v, want one cluster", out, err)
	}
	if c := r.Clusters[0]; min(c.MembersS, c.PairsS, float64(c.PeakDescriptors), c.FirstRoomMS, c.NextRoomMS) <= 0 {
		t.Errorf("got %+v, want figures above 0", c)
	}
	if log, err := os.ReadFile(filepath.Join(dir, "4-with-engines", "node-3.log")); !strings.Contains(string(log), `"provider":"tcp"`) {
		t.Errorf("got %v and log %s, want a link by tcp", err, log)
	}
}

func TestBenchClusterExplainsInvalidFlags(t *testing.T) {
	for flags, want := range map[string]string{
		"--nodes 0":           "--nodes is 0, want 2 to 1000",
		"--nodes 6 --ranks 2": "--nodes is 6, want a multiple of 4",
		"--ranks 0":           "want 1, 2, 4 or 8",
		"--engines 3":         "want with, without or both",
		"--tokens 0":          "--tokens is 0",
		"--timeout 0s":        "--timeout is 0s",
		"--used-before -1s":   "--used-before is -1s",
		"8":                   `unknown command "8"`,
		"-- --bogus":          "unknown flag: --bogus",
	} {
		if code, _, text := kvferry(strings.Fields("bench cluster " + flags)...); code != 1 || !strings.Contains(text, want) {
			t.Errorf("%s: got exit code %d and %q, want 1 and %q", flags, code, text, want)
		}
	}
}
