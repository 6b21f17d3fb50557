package cli

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"testing"

	"kvferry/cmd/lab/roombench"
)

func TestBenchEngineComparesSocketAndInProcessEngines(t *testing.T) {
	measures(t)
	var out bytes.Buffer
	c := newRootCommand()
	c.SetOut(&out)
	c.SetErr(io.Discard)
	c.SetArgs([]string{"bench", "engine", "--seconds", "0.2", "--rounds", "1", "--bytes", "10MiB", "-o", "json"})
	if err := c.Execute(); err != nil {
		t.Fatal(err)
	}
	checkOutput(t, "kvferry bench engine -o json", out.String())
	r := new(roombench.EngineResult)
	if err := json.Unmarshal(out.Bytes(), r); err != nil {
		t.Fatalf("%v: %s", err, out.Bytes())
	}
	if r.Provider != "shm" || len(r.Sizes) != 2 || r.Sizes[0].RoomBytes != 16<<10 || r.Sizes[1].RoomBytes != 12<<20 { // whole pages of 4 MiB
		t.Fatalf("%+v", r)
	}
	for _, s := range r.Sizes {
		for _, f := range listOf(s.Inside, s.Socket) {
			if f.RoomsPerS <= 0 || f.P50US <= 0 || f.P99US < f.P50US || f.GBPerS <= 0 {
				t.Errorf("%+v", s)
			}
		}
		if s.Fraction <= 0 || s.MoreUS != s.Socket.P50US-s.Inside.P50US {
			t.Errorf("%+v", s)
		}
	}
	out.Reset()
	if r.WriteText(&out); !strings.Contains(out.String(), "16 KiB") || strings.Count(out.String(), "socket") != 2 {
		t.Error(&out)
	}
}

func TestBadEngineFlagsAreNamed(t *testing.T) {
	for _, c := range []struct{ args, want string }{
		{"--seconds 0", "--seconds is 0, want more than 0"},
		{"--rounds 0", "--rounds is 0, want 1 to 1000"},
		{"--provider mem", `--provider is "mem", want shm, verbs, efa or tcp`},
		{"-o yaml", `--output is "yaml", want text or json`},
	} {
		root := newRootCommand()
		root.SetArgs(append([]string{"bench", "engine"}, strings.Fields(c.args)...))
		root.SetOut(io.Discard)
		root.SetErr(io.Discard)
		if code, text := exitOf(root.Execute()); code != exitFailure || !strings.Contains(text, c.want) {
			t.Errorf("%s: got %d %q, want %q", c.args, code, text, c.want)
		}
	}
}

// listOf builds a slice of a type that this package cannot name.
func listOf[T any](items ...T) []T { return items }
