package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

// limited returns this program as a command that may use 1 GB of memory.
func limited(t *testing.T, args ...string) *exec.Cmd {
	if extent.RaceDetector {
		t.Skip("the race detector does not start under a limit on memory")
	}
	return exec.Command("sh", append([]string{"-c", `ulimit -d 1000000; GOMAXPROCS=2 exec "$@"`, "sh", os.Args[0]}, args...)...)
}

func TestThePlansMemoryFollowsItsOutput(t *testing.T) {
	extent.Slow(t)
	for _, flags := range []string{
		"--model llama-3.1-70b --prefill tp=8,page=16 --decode tp=4,page=64 --tokens 1000000",
		"--model llama-3.1-70b --prefill tp=2,page=1 --decode tp=2,page=1 --tokens 1000000 -o json",
		"--model llama-3.1-8b --prefill tp=1 --decode tp=2 --tokens 100000 --expand",
	} {
		cmd := limited(t, append([]string{"plan"}, strings.Fields(flags)...)...)
		var stderr strings.Builder
		cmd.Stderr = &stderr
		if err := cmd.Run(); err != nil {
			t.Fatalf("%s: %v: %.300s", flags, err, &stderr)
		}
	}
}

func TestAnEndlessFileIsRefused(t *testing.T) {
	keys := t.TempDir()
	if err := os.Symlink("/dev/zero", filepath.Join(keys, gossipKeyFile)); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		"config check --gossip-key-file Z",
		"config check --tls-ca Z --tls-cert Z --tls-key Z",
		"config check --http-token-file Z",
		"config check --config Z",
		"run --bind 127.0.0.1:0 --gossip-key-file Z",
		"run --bind 127.0.0.1:0 --tls-ca Z --tls-cert Z --tls-key Z",
		"members --address 127.0.0.1:1 --token-file Z",
		"members --address https://127.0.0.1:1 --tls-ca Z",
		"members --address https://127.0.0.1:1 --tls-cert Z --tls-key Z",
		"check --prefill Z --decode Z",
		"demo --trace Z",
		"keygen " + keys,
	} {
		args := strings.Fields(strings.ReplaceAll(line+" ", " Z ", " /dev/zero "))
		out, err := limited(t, args...).CombinedOutput()
		if text := string(out); err == nil || len(text) > 2000 || !strings.Contains(text, "/dev/zero") && !strings.Contains(text, "got a larger file") {
			t.Errorf("%s: got %v and %.300q, want a short error about the file", line, err, text)
		}
	}
}

func TestConfigCheckPassesOnAHostWithOnlyLoopback(t *testing.T) {
	const script = `ip link set lo up && exec "$@"`
	if exec.Command("unshare", "--net", "sh", "-c", script, "sh", "true").Run() != nil {
		t.Skip("network namespaces need root and iproute2")
	}
	for _, flags := range []string{"", "--bind 0.0.0.0:7946", "--bind [::]:7946"} {
		args := append([]string{"--net", "sh", "-c", script, "sh", os.Args[0], "config", "check"}, strings.Fields(flags)...)
		if out, err := exec.Command("unshare", args...).CombinedOutput(); err != nil {
			t.Errorf("config check %s: %v: %s", flags, err, out)
		}
	}
}
