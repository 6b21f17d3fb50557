package engine

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"kvferry/kv"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the expected output of the scenario files")

// TestScenarios runs testdata/*.txt. A file has comments (#) and blocks: commands, a line ----, and
// the expected effects. The command "engine" starts a new Machine. Other commands stand in for the
// caller, the peers and the rooms; see commands_test.go.
func TestScenarios(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no scenario files", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) { playFile(t, file) })
	}
}

func playFile(t *testing.T, file string) {
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	p := &player{t: t, now: time.Unix(1000, 0)}
	for _, block := range strings.Split(strings.TrimSpace(string(text)), "\n\n") {
		if strings.HasPrefix(block, "#") {
			out.WriteString(block + "\n\n")
			continue
		}
		commands, want, _ := strings.Cut(block+"\n", "----\n")
		p.output = ""
		for line := range strings.Lines(commands) {
			p.play(strings.Fields(line))
		}
		if !*rewrite && p.output != want {
			t.Fatalf("%s\ngot:\n%s\nwant:\n%s", commands, p.output, want)
		}
		out.WriteString(commands + "----\n" + p.output + "\n")
	}
	if *rewrite {
		if err := os.WriteFile(file, []byte(strings.TrimSpace(out.String())+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// player carries out the commands of a scenario.
type player struct {
	t      *testing.T
	m      *Machine
	drops  *Drops
	now    time.Time
	output string

	answered bool // see contacts
	denies   bool // see deny
}

func (p *player) logf(format string, args ...any) { p.output += fmt.Sprintf(format, args...) + "\n" }

// fields are the arguments of a command: name=value, or a name alone.
type fields map[string]string

func (f fields) has(name string) bool {
	_, ok := f[name]
	return ok
}

func (f fields) number(name string, none int) int {
	n, err := strconv.Atoi(f[name])
	if f[name] == "" {
		return none
	} else if err != nil {
		panic(err)
	}
	return n
}

func (f fields) duration(name string, none time.Duration) time.Duration {
	d, err := time.ParseDuration(f[name])
	if f[name] == "" {
		return none
	} else if err != nil {
		panic(err)
	}
	return d
}

// pages parses a field that lists page tables, separated by "+". A table has one of three forms:
//
//	0:1,2      pages 1 and 2, from token 0
//	8/5:3      page 3 of window 8, from token 5
//	slots/0:1  slot 1
func (f fields) pages(name string) (out []kv.PoolTable) {
	for text := range strings.SplitSeq(f[name], "+") {
		first, list, ok := strings.Cut(text, ":")
		if !ok {
			continue
		}
		var t kv.PoolTable
		if window, rest, ok := strings.Cut(first, "/"); ok {
			if first = rest; window == "slots" {
				t.Window = SlotsWindow
			} else {
				t.Window = uint64(number(window))
			}
		}
		t.First = uint64(number(first))
		for page := range strings.SplitSeq(list, ",") {
			if page != "" {
				t.Pages = append(t.Pages, uint32(number(page)))
			}
		}
		out = append(out, t)
	}
	return out
}

func number(s string) int {
	n, err := strconv.Atoi(s)
	if err != nil {
		panic(err)
	}
	return n
}

// prefill reads how a request names its prefill.
func (f fields) prefill() Prefill {
	return Prefill{Instance: f["from"], Address: f["at"], DP: f.number("dp", -1), Contact: f["contact"]}
}
