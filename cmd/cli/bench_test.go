package cli

import (
	"bytes"
	"encoding/json"
	"encoding/xml"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

func runBench(t *testing.T, args ...string) (out string, err error) {
	t.Helper()
	root := newRootCommand()
	var b bytes.Buffer
	root.SetOut(&b)
	root.SetErr(io.Discard)
	root.SetArgs(append([]string{"bench"}, args...))
	err = root.ExecuteContext(t.Context())
	return b.String(), err
}

// measures skips a test that runs a benchmark under -short.
func measures(t *testing.T) {
	t.Helper()
	extent.Long(t, "runs a benchmark")
}

// benchSmall holds the flags for a minimal measurement.
var benchSmall = []string{"--seconds", "0.1", "--rounds", "1", "--pool", "64MiB"}

func TestBenchTransport(t *testing.T) {
	measures(t)
	for _, args := range [][]string{
		{"--provider", "tcp"}, {"--provider", "tcp", "--rows", "strided", "--block", "2KiB"},
		{"--provider", "tcp", "--block", "4KiB,64KiB", "--tls"},
		{"--provider", "shm", "--batch", "16"}, {"--provider", "mem", "--block", "64KiB,1MiB"},
	} {
		out, err := runBench(t, append(append([]string{"transport", "-o", "json"}, benchSmall...), args...)...)
		if err != nil {
			t.Fatalf("%v: %v", args, err)
		}
		checkOutput(t, "kvferry bench transport -o json", out)
		for line := range strings.Lines(out) {
			var got map[string]any
			if err := json.Unmarshal([]byte(line), &got); err != nil {
				t.Fatalf("%v: %v in %s", args, err, out)
			}
			want := []string{"gb_per_s", "limit_gb_per_s", "fraction", "cpu_s_per_gb", "block", "batch"}
			if args[len(args)-1] == "2KiB" {
				want = append(want, "gb_per_s_64k", "fraction_of_64k")
			}
			if args[len(args)-1] == "--tls" {
				want = append(want, "tls_gb_per_s", "tls_fraction", "tls_cpu_s_per_gb")
			}
			for _, field := range want {
				if v, ok := got[field].(float64); !ok || !(v > 0) {
					t.Errorf("%v: %s is %v, want more than 0", args, field, got[field])
				}
			}
			if got["provider"] != args[1] || len(got["rounds"].([]any)) != 1 {
				t.Errorf("%v: %s", args, line)
			}
		}
	}
}

func TestBenchTransportText(t *testing.T) {
	measures(t)
	picture := filepath.Join(t.TempDir(), "mem.svg")
	out, err := runBench(t, append([]string{"transport", "--provider", "mem", "--block", "4KiB,64KiB", "--plot", picture}, benchSmall...)...)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"mem, scattered rows, both sides in one process; medians of 1 round\n", "BLOCK ", "\n4 KiB ", "\n64 KiB "} {
		if !strings.Contains(out, want) {
			t.Errorf("%q is not in\n%s", want, out)
		}
	}
	text, err := os.ReadFile(picture)
	if err != nil {
		t.Fatal(err)
	}
	isXML(t, string(text))
	if _, err := runBench(t, append([]string{"transport", "--rows", "strided", "--block", "2KiB", "--provider", "mem", "--plot", picture}, benchSmall...)...); err != nil {
		t.Fatal(err)
	}
	if text, err = os.ReadFile(picture); err != nil || !strings.Contains(string(text), ">mem, scattered blocks of 64 KiB</text>") {
		t.Errorf("%v in\n%s", err, text)
	}
}

func TestBenchLimits(t *testing.T) {
	measures(t)
	picture := filepath.Join(t.TempDir(), "limits.svg")
	out, err := runBench(t, append([]string{"limits", "--blocks", "64KiB", "-o", "json", "--plot", picture}, benchSmall...)...)
	if err != nil {
		t.Fatal(err)
	}
	checkOutput(t, "kvferry bench limits -o json", out)
	var got map[string]any
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		t.Fatal(err)
	}
	for _, field := range []string{"block", "batch", "contiguous_gb_per_s", "copy_gb_per_s", "copy_prefetch_gb_per_s", "stream_prefetch_gb_per_s",
		"copy_limit_gb_per_s", "tcp_limit_gb_per_s", "tcp_gathered_gb_per_s", "tcp_spread_gb_per_s", "tcp_cpu_s_per_gb"} {
		if v, ok := got[field].(float64); !ok || !(v > 0) {
			t.Errorf("%s is %v, want more than 0", field, got[field])
		}
	}
	if _, err := os.Stat(picture); err != nil {
		t.Error(err)
	}
	if out, err = runBench(t, append([]string{"limits", "--blocks", "1MiB"}, benchSmall...)...); err != nil || !strings.Contains(out, "\n1 MiB ") {
		t.Errorf("%v\n%s", err, out)
	}
}

func TestBenchPlan(t *testing.T) {
	extent.Rare(t, "runs a benchmark")
	out, err := runBench(t, "plan", "--tokens", "4096", "-o", "json")
	if err != nil {
		t.Fatal(err)
	}
	var got map[string]any
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		t.Fatal(err)
	}
	for _, field := range []string{"build_us", "records", "wire_bytes", "expanded_us", "expanded_records", "ratio", "tokens", "bytes"} {
		if v, ok := got[field].(float64); !ok || !(v > 0) {
			t.Errorf("%s is %v, want more than 0", field, got[field])
		}
	}
	if got["records"] != 160.0 || got["expanded_records"] != 160*4096.0 || got["runs"].(float64) < 48 || got["runs"].(float64) > 64 {
		t.Errorf("%s", out)
	}
	for _, example := range [][]string{
		{"--model", "qwen3-next-80b-a3b", "--prefill", "tp=2", "--decode", "tp=4,layout=hnd"},
		{"--model", "deepseek-v4-flash", "--prefill", "tp=1,cp=2,cp_split=pages,page=128", "--decode", "tp=1,dcp=2,page=256"},
		{"--prefix", "100"}, {"--together", "8"}, {"--together", "1000"},
	} {
		if out, err = runBench(t, append([]string{"plan", "--tokens", "4096"}, example...)...); err != nil || !strings.Contains(out, "\nplan ") {
			t.Errorf("%v: %v\n%s", example, err, out)
		}
	}
}

func TestBenchRejectsInvalidFlags(t *testing.T) {
	for _, tc := range []struct {
		args string
		want string
		code int
	}{
		{"transport --provider udp", `--provider is "udp", want tcp, shm, mem or verbs`, exitFailure},
		{"transport --provider shm --tls", "want tcp with --tls", exitFailure},
		{"transport --rows wild", `--rows is "wild", want scattered or strided`, exitFailure},
		{"transport --batch 0", "--batch is 0, want at least 1", exitFailure},
		{"transport --batch 3 --rows strided --block 2KiB", "--batch is 3, want a multiple of the 16 blocks", exitFailure},
		{"transport --block 4K", `--block is "4K", want a size such as 512, 4KiB`, exitFailure},
		{"transport --block 4KiB,", `--block is "", want a size`, exitFailure},
		{"transport --block 4KiB,4096", "--block has 4 KiB twice", exitFailure},
		{"transport --block 12", "--block is 12, want a multiple of 8 bytes", exitFailure},
		{"transport --block 64KiB --rows strided", "--block is 65536, want a divisor of 32768", exitFailure},
		{"transport --pool 16MiB", "--pool is 16777216, want at least the 33554432 bytes", exitFailure},
		{"transport --pool 99999999GiB", "--pool is ", exitFailure},
		{"transport --connections 65", "--connections is 65, want 1 to 64", exitFailure},
		{"transport --seconds 0", "--seconds is 0, want more than 0", exitFailure},
		{"transport --seconds NaN", "--seconds is NaN, want more than 0", exitFailure},
		{"transport --rounds 0", "--rounds is 0, want 1 to 1000", exitFailure},
		{"transport -o xml", `--output is "xml", want text or json`, exitFailure},
		{"transport --plot /nowhere/a.svg", "--plot: open /nowhere/a.svg", exitFailure},
		{"limits --blocks 3", "--blocks is 3, want a multiple of 8 bytes", exitFailure},
		{"limits --blocks x", `--blocks is "x", want a size`, exitFailure},
		{"plan --tokens 0", "--tokens is 0, want 1 to", exitFailure},
		{"plan --tokens 5 --prefix 5", "--prefix is 5, want 0 to 4", exitFailure},
		{"plan --together 0", "--together is 0, want at least 1", exitFailure},
		{"plan --prefill tp=x", "--prefill", exitFailure},
		{"plan --prefill tp=7", "", exitImpossible},
	} {
		out, err := runBench(t, strings.Fields(tc.args)...)
		code, text := exitOf(err)
		if code != tc.code || !strings.Contains(text, tc.want) || out != "" {
			t.Errorf("%s: exit code %d, %q; want %d and %q\n%s", tc.args, code, text, tc.code, tc.want, out)
		}
	}
}

func TestParseSize(t *testing.T) {
	for text, want := range map[string]uint64{"1": 1, "512": 512, " 4KiB": 4 << 10, "64MiB": 64 << 20, "2GiB": 2 << 30} {
		if got, err := parseSize("block", text); err != nil || got != want {
			t.Errorf("%q is %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "0", "-1", "4kb", "4 KiB", "1.5MiB", "KiB", "8589934592GiB", "18446744073709551616"} {
		if n, err := parseSize("block", text); err == nil {
			t.Errorf("%q is %d, want an error", text, n)
		}
	}
}

// isXML checks that text is a well-formed SVG with at least one polyline element.
func isXML(t *testing.T, text string) {
	t.Helper()
	names := map[string]int{}
	d := xml.NewDecoder(strings.NewReader(text))
	for {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatalf("%v in\n%s", err, text)
		}
		if s, ok := token.(xml.StartElement); ok {
			names[s.Name.Local]++
		}
	}
	if names["svg"] != 1 || names["polyline"] == 0 {
		t.Errorf("elements are %v", names)
	}
}

func TestABenchmarkThatEndsEarlyLeavesItsChartFileAsItWas(t *testing.T) {
	folder := t.TempDir()
	old, absent := filepath.Join(folder, "old.svg"), filepath.Join(folder, "absent.svg")
	if err := os.WriteFile(old, []byte("chart"), 0o666); err != nil {
		t.Fatal(err)
	}
	root := newRootCommand()
	root.SetErr(io.Discard)
	for _, name := range []string{old, absent} {
		if err := (&benchFlags{plot: name}).begin(root, 1); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(old); string(got) != "chart" {
		t.Errorf("an existing file: got %q and error %v, want it unchanged", got, err)
	}
	if _, err := os.Stat(absent); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a new file: got error %v, want it not to exist", err)
	}
}
