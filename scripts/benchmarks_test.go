package scripts

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"kvferry/tests/support/extent"
)

var benchmarks = flag.Bool("benchmarks", false, "run the manual's benchmarks in their shortest forms, which needs root and installs the engines")

// takesMinutes stands for a command that has no form below a minute.
const takesMinutes = ""

// shortestForms has the start of each command that the pages on speed show. $0 stands for the whole command.
var shortestForms = map[string]string{
	"kvferry bench transport":                          "$0 --seconds 0.02 --rounds 1 --pool 64MiB",
	"kvferry bench limits":                             "$0 --seconds 0.02 --rounds 1 --pool 64MiB",
	"kvferry bench rooms":                              "$0 --seconds 0.1 --rounds 1",
	"kvferry bench engine":                             "$0 --seconds 0.1 --rounds 1",
	"kvferry bench monitoring":                         "$0 --seconds 0.1 --rounds 1",
	"kvferry bench host":                               "$0 --seconds 0.1",
	"kvferry bench plan":                               "$0",
	"kvferry bench cluster --nodes 4":                  "$0",
	"kvferry bench cluster --nodes 8":                  "kvferry bench cluster --nodes 2",
	"go test":                                          "$0",
	"scripts/python-checks":                            "$0",
	"scripts/compare-libraries peers":                  "scripts/compare-libraries peers --cases deepseek --rounds 1 --chart $TMP/peers.svg",
	"scripts/scale-table.sh":                           "$0 10",
	"scripts/perf-tables.sh":                           "$0 plan",
	"scripts/compare-builds.py":                        "$0 --runs 1 --only plan --tolerance 1e6",
	"scripts/engines sglang --device simulated counts": "$0",
	"scripts/engines vllm handover":                    takesMinutes,
	"scripts/engines vllm ttft":                        takesMinutes,
	"scripts/engines sglang faults":                    takesMinutes,
	"scripts/engines vllm faults":                      takesMinutes,
}

// shownCommands returns the lines of the shell blocks in the pages on speed, without their comments.
func shownCommands(t *testing.T) (commands []string) {
	for _, page := range []string{"performance.md", "benchmarks.md"} {
		text, err := os.ReadFile(filepath.Join("..", "docs", page))
		if err != nil {
			t.Fatal(err)
		}
		for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
			for line := range strings.Lines(block[1]) {
				command, _, _ := strings.Cut(line, "#")
				commands = append(commands, strings.TrimSpace(command))
			}
		}
	}
	return commands
}

func shortestForm(command string) (form string, ok bool) {
	for start, form := range shortestForms {
		if strings.HasPrefix(command, start) {
			return strings.ReplaceAll(form, "$0", command), true
		}
	}
	return "", false
}

func TestEachBenchmarkOfTheManualHasAShortestForm(t *testing.T) {
	commands := shownCommands(t)
	if len(commands) < len(shortestForms) {
		t.Errorf("got %d commands in the pages, want at least one for each of the %d forms", len(commands), len(shortestForms))
	}
	for _, command := range commands {
		if _, ok := shortestForm(command); !ok {
			t.Errorf("%s: add it to shortestForms", command)
		}
	}
}

// It asserts no time.
func TestTheBenchmarksOfTheManualRun(t *testing.T) {
	if !*benchmarks {
		extent.Skip(t, "needs -benchmarks, as in .ci/run benchmarks")
	}
	folder := t.TempDir()
	program := filepath.Join(folder, "kvferry")
	if out, err := exec.Command("go", "build", "-o", program, "kvferry/cmd/kvferry").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, command := range shownCommands(t) {
		form, _ := shortestForm(command)
		if form == takesMinutes {
			continue
		}
		t.Run(command, func(t *testing.T) {
			shell := exec.Command("bash", "-c", form)
			shell.Dir = ".."
			shell.Env = append(os.Environ(), "PATH="+folder+":"+os.Getenv("PATH"), "TMP="+folder, "OLD="+program, "NEW="+program)
			out, err := shell.CombinedOutput()
			isEmpty := len(out) == 0 || strings.Contains(string(out), "no tests to run")
			if err != nil || isEmpty {
				t.Errorf("%s: got %v and\n%s", form, err, out)
			}
		})
	}
}
