package cli

import (
	"bytes"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"kvferry/cmd/lab/roombench"
	"kvferry/tests/support/extent"
)

// benchRooms runs a short "bench rooms".
func benchRooms(t *testing.T, args ...string) *roombench.Result {
	t.Helper()
	var out bytes.Buffer
	c := newRootCommand()
	c.SetOut(&out)
	c.SetErr(io.Discard)
	c.SetArgs(append([]string{"bench", "rooms", "--seconds", "0.2", "--rounds", "1", "-o", "json"}, args...))
	if err := c.Execute(); err != nil {
		t.Fatal(err)
	}
	checkOutput(t, "kvferry bench rooms -o json", out.String())
	r := new(roombench.Result)
	if err := json.Unmarshal(out.Bytes(), r); err != nil {
		t.Fatalf("%v: %s", err, out.Bytes())
	}
	return r
}

func TestBenchRoomsComparesSmallRoomsWithRemoting(t *testing.T) {
	measures(t)
	profiles := t.TempDir()
	r := benchRooms(t, "--in-flight", "1,16", "--messages", "--profile", profiles)
	if r.Provider != "tcp" || r.Model != "bench" || r.Tokens != roombench.DefaultPage || r.RoomBytes != 16<<10 || r.RemotingRTTUS <= 0 || len(r.InFlight) != 2 {
		t.Fatalf("%+v", r)
	}
	for i, c := range r.InFlight {
		if c.InFlight != []int{1, 16}[i] || c.RoomsPerS <= 0 || c.P50US <= 0 || c.P99US < c.P50US || c.CPUUSPerRoom <= 0 ||
			c.RemotingPerS <= 0 || c.CPUUSPerReq <= 0 || c.RateFraction <= 0 || c.LatencyFactor <= 0 || len(c.Rounds) != 1 {
			t.Errorf("%+v", c)
		}
		if len(c.Messages) < 10 {
			t.Errorf("%d in flight: messages are %v", c.InFlight, c.Messages)
		}
	}
	for _, name := range []string{"rooms-1-prefill.pprof", "rooms-16-decode.pprof", "rooms-16-decode-allocs.pprof"} {
		if s, err := os.Stat(filepath.Join(profiles, name)); err != nil || s.Size() == 0 {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestBenchRoomsPlotsManyRoomsOverSharedMemory(t *testing.T) {
	extent.Rare(t, "runs a benchmark")
	measures(t)
	picture := filepath.Join(t.TempDir(), "rooms.svg")
	r := benchRooms(t, "--provider", "shm", "--in-flight", "1,1024", "--plot", picture)
	if r.Provider != "shm" || len(r.InFlight) != 2 || r.InFlight[1].RoomsPerS <= 0 || r.InFlight[1].P99US <= 0 {
		t.Errorf("%+v", r)
	}
	text, err := os.ReadFile(picture)
	if err != nil {
		t.Fatal(err)
	}
	isXML(t, string(text))
}

func TestBenchMonitoringMeasuresEveryCase(t *testing.T) {
	extent.Rare(t, "runs a benchmark")
	measures(t)
	out, err := runBench(t, "monitoring", "--seconds", "0.1", "--rounds", "1", "-o", "json")
	if err != nil {
		t.Fatal(err)
	}
	checkOutput(t, "kvferry bench monitoring -o json", out)
	var r roombench.MonitoringResult
	if err := json.Unmarshal([]byte(out), &r); err != nil || len(r.Cases) != 3 {
		t.Fatalf("got %s and error %v, want three cases", out, err)
	}
	for _, c := range r.Cases {
		if c.RoomsPerS <= 0 || c.Prefill.Percent+c.Decode.Percent <= 0 {
			t.Errorf("%+v", c)
		}
	}
}

func TestBenchRoomsComparesLargeRoomsWithTheTransport(t *testing.T) {
	measures(t)
	r := benchRooms(t, "--bytes", "10MiB", "--pool", "64MiB")
	if r.Model != roombench.LargeModel || r.RoomBytes != 12<<20 || len(r.InFlight) != 1 { // whole pages of 4 MiB
		t.Fatalf("%+v", r)
	}
	c := r.InFlight[0]
	if c.InFlight != 1 || c.GBPerS <= 0 || c.LimitGBPerS <= 0 || c.Fraction <= 0 || c.RemotingPerS != 0 {
		t.Errorf("%+v", c)
	}
}

func TestBadRoomsFlagsAreNamed(t *testing.T) {
	for _, c := range []struct{ args, want string }{
		{"--in-flight 0", "--in-flight is 0, want 1 to 4096"},
		{"--in-flight 5000", "--in-flight is 5000, want 1 to 4096"},
		{"--in-flight 8,8", "--in-flight has 8 twice"},
		{"--seconds 0", "--seconds is 0, want more than 0"},
		{"--seconds NaN", "--seconds is NaN, want more than 0"},
		{"--rounds 0", "--rounds is 0, want 1 to 1000"},
		{"--provider mem", `--provider is "mem", want shm, verbs, efa or tcp`},
		{"--model gpt", `--model: there is no model "gpt", want one of`},
		{"--page -1", "--page is -1, want 1 to 65536"},
		{"--bytes 1G", `--bytes is "1G", want a size such as`},
		{"--bytes 1MiB --tokens 5", "--tokens is 5, want either --tokens or --bytes"},
		{"--tokens 99999999999", "a room is 6250000000 pages (--bytes, --tokens, --page, --model), want at most 65536"},
		{"--bytes 200GiB", "of memory (--in-flight, --bytes, --tokens), want at most"},
		{"--bytes 1MiB --pool x", `--pool is "x", want a size such as`},
		{"--plot /nowhere/a.svg", "--plot: open /nowhere/a.svg"},
		{"-o yaml", `--output is "yaml", want text or json`},
	} {
		root := newRootCommand()
		root.SetArgs(append([]string{"bench", "rooms"}, strings.Fields(c.args)...))
		root.SetOut(io.Discard)
		root.SetErr(io.Discard)
		if code, text := exitOf(root.Execute()); code != exitFailure || !strings.Contains(text, c.want) {
			t.Errorf("%s: got %d %q, want %q", c.args, code, text, c.want)
		}
	}
}
