package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"kvferry/sim"
	"kvferry/tests/support/extent"
)

func runSim(t *testing.T, args ...string) (string, error) {
	t.Helper()
	c := newRootCommand()
	var out bytes.Buffer
	c.SetOut(&out)
	c.SetErr(&bytes.Buffer{})
	c.SetArgs(append([]string{"sim"}, args...))
	err := c.ExecuteContext(t.Context())
	return out.String(), err
}

// A seed always gives the same trace. A range of seeds always gives the same digest, regardless of
// scheduling.
func TestSim(t *testing.T) {
	text, err := runSim(t, "--seed", "7")
	if err != nil || !strings.Contains(text, "starts as p0#") || !strings.Contains(text, "the faults are over") || !strings.Contains(text, "digest ") {
		t.Errorf("error %v, trace:\n%.500s", err, text)
	}
	if again, _ := runSim(t, "--seed", "7"); again != text {
		t.Error("the same seed gives different traces")
	}
	var results [2]simResult
	for i := range results {
		out, err := runSim(t, "--seed", "100", "--seeds", "40", "-o", "json")
		if err != nil {
			t.Fatal(err)
		}
		checkOutput(t, "kvferry sim -o json", out)
		if err := json.Unmarshal([]byte(out), &results[i]); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	if r := results[0]; r.Seed != 100 || r.Seeds != 40 || len(r.Failed) != 0 || !(r.SeedsPer > 0) || r.Complete == 0 || r.Things["receivers checked byte by byte"] == 0 {
		t.Errorf("got %+v", r)
	}
	if results[0].Digest != results[1].Digest {
		t.Error("the digests differ")
	}
}

// An injected bug gives exit code 1, the seed, the violated rule and a trace. Shrinking keeps the same
// violation.
func TestSimReportsAFailingRun(t *testing.T) {
	extent.Rare(t, "searches for a failing seed")
	trace := filepath.Join(t.TempDir(), "trace.jsonl")
	seed := 1
	for ; seed < 10000; seed++ {
		failed := sim.Run(uint64(seed), sim.Options{Bug: "unpin-early"}).Failed
		if failed != nil && failed.Rule == "read-after-free" {
			break
		}
	}
	args := []string{"--seed", fmt.Sprint(seed), "--bug", "unpin-early", "--trace", trace, "-o", "json"}
	out, err := runSim(t, args...)
	code, text := exitOf(err)
	var r simResult
	if e := json.Unmarshal([]byte(out), &r); e != nil || code != 1 || len(r.Failed) != 1 || r.Failed[0].Rule != "read-after-free" || !strings.Contains(text, fmt.Sprintf("seed %d: read-after-free", seed)) {
		t.Fatalf("exit code %d, %q; %v: %s", code, text, e, out)
	}
	lines, err := os.ReadFile(trace)
	if err != nil {
		t.Fatal(err)
	}
	checkOutput(t, "kvferry sim --trace", string(lines))
	last := bytes.Split(bytes.TrimSpace(lines), []byte("\n"))
	var l sim.Line
	if err := json.Unmarshal(last[len(last)-1], &l); err != nil || !slices.ContainsFunc(last, func(b []byte) bool { return bytes.Contains(b, []byte("VIOLATION read-after-free")) }) {
		t.Errorf("the trace has %d lines and no violation: %v", len(last), err)
	}
	out, err = runSim(t, append(args, "--shrink")...)
	var small simResult
	if e := json.Unmarshal([]byte(out), &small); e != nil || err == nil || len(small.Failed) != 1 || small.Failed[0].Rule != "read-after-free" {
		t.Errorf("shrunk: %v, %v: %s", e, err, out)
	}
}

func TestSimDoesNotShrinkAPassingRun(t *testing.T) {
	run := func(args ...string) (r simResult) {
		out, err := runSim(t, append(args, "--seed", "1195", "-o", "json")...)
		if err != nil {
			t.Fatal(err)
		}
		if err := json.Unmarshal([]byte(out), &r); err != nil {
			t.Fatal(err)
		}
		return r
	}
	if got, want := run("--shrink"), run(); got.Digest != want.Digest {
		t.Errorf("the digest is %s, and %s without --shrink", got.Digest, want.Digest)
	}
}

func TestSimReportsWriteErrors(t *testing.T) {
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Skip(err)
	}
	defer full.Close()
	if _, err := runSim(t, "--seed", "5", "--trace", "/dev/full", "-o", "json"); err == nil || !strings.Contains(err.Error(), "--trace: write /dev/full") {
		t.Errorf("a trace on a full disk: %v", err)
	}
	for _, args := range []string{"--seed 5", "--seeds 2", "--seed 5 -o json"} {
		c := newRootCommand()
		c.SetOut(full)
		c.SetErr(&bytes.Buffer{})
		c.SetArgs(strings.Fields("sim " + args))
		if err := c.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), "no space left") {
			t.Errorf("%s on a full disk: %v", args, err)
		}
	}
}

func TestSimRejectsInvalidFlags(t *testing.T) {
	for _, c := range []struct{ args, want string }{
		{"-o xml", `--output is "xml", want text or json`},
		{"--seeds 5 --shrink", "--trace and --shrink are for a single run"},
		{"--seeds 5 --trace x", "--trace and --shrink are for a single run"},
		{"--seeds 0", "--seeds is 0, want at least 1"},
		{"--seed 18446744073709551615 --seeds 2", "the largest seed, 18446744073709551615"},
		{"--bug nothing", `--bug is "nothing", want one of`},
		{"--trace /nowhere/x", "--trace: open /nowhere/x"},
	} {
		_, err := runSim(t, strings.Fields(c.args)...)
		if code, text := exitOf(err); code != exitFailure || !strings.Contains(text, c.want) {
			t.Errorf("%s: exit code %d, %q; want %q", c.args, code, text, c.want)
		}
	}
}
