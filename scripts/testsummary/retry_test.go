package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const (
	processes = "kvferry/tests/processes"
	signals   = "TestASignalEndsAProcessInTime"
	tooLate   = "    a_test.go:1: the node exited after 5.2s\n"
)

// ended returns the events of a test, or of a package if test is empty. An empty action stands for a crash.
func ended(pkg, test, action, output string) []event {
	return []event{{Action: "output", Package: pkg, Test: test, Output: output}, {Action: action, Package: pkg, Test: test}}
}

// runOf returns the run that go test reports with some events. It fails if one of them does.
func runOf(events ...[]event) run {
	var text bytes.Buffer
	var err error
	for _, e := range slices.Concat(events...) {
		if _ = json.NewEncoder(&text).Encode(e); e.Action == "fail" {
			err = errors.New("exit status 1")
		}
	}
	return parse(bytes.Lines(text.Bytes()), err)
}

var (
	lateTest      = ended(processes, signals, "fail", "=== RUN   "+signals+"\n"+tooLate+"--- FAIL: "+signals+" (9.00s)\n")
	failedPackage = ended(processes, "", "fail", "FAIL\nFAIL\t"+processes+"\t9.1s\n")
)

func TestOnlyMissedLimitsOfListedTestsAreRetried(t *testing.T) {
	with := func(output string) []event { return ended(processes, signals, "fail", tooLate+output) }
	for name, c := range map[string]struct {
		events [][]event
		want   int
	}{
		"a missed limit":         {[][]event{lateTest, failedPackage}, 1},
		"in two subtests":        {[][]event{ended(processes, signals+"/a", "fail", tooLate), ended(processes, signals+"/b", "fail", tooLate), ended(processes, signals, "fail", ""), failedPackage}, 1},
		"a test that passes":     {[][]event{ended(processes, signals, "pass", tooLate)}, 0},
		"an unlisted test":       {[][]event{ended(processes, "TestOther", "fail", tooLate), failedPackage}, 0},
		"another package":        {[][]event{ended("kvferry/sim", signals, "fail", tooLate)}, 0},
		"no message":             {[][]event{ended(processes, signals, "fail", ""), failedPackage}, 0},
		"a silent subtest":       {[][]event{lateTest, ended(processes, signals+"/a", "fail", ""), failedPackage}, 0},
		"also wrong bytes":       {[][]event{with("    a_test.go:2: 3 wrong bytes\n"), failedPackage}, 0},
		"a longer message":       {[][]event{with("        and 3 wrong bytes\n"), failedPackage}, 0},
		"also a race":            {[][]event{with("    testing.go:1: race detected during execution of test\n"), failedPackage}, 0},
		"also a panic":           {[][]event{with("panic: index out of range\n"), failedPackage}, 0},
		"a race in another test": {[][]event{lateTest, ended(processes, "TestOther", "pass", raceReport+"\n"), failedPackage}, 0},
		"another failed test":    {[][]event{lateTest, ended(processes, "TestOther", "fail", ""), failedPackage}, 0},
		"a test that never ends": {[][]event{ended(processes, signals, "", tooLate), failedPackage}, 0},
		"a panic after tests":    {[][]event{lateTest, ended(processes, "", "fail", "panic: closed\n")}, 0},
		"a failed build":         {[][]event{lateTest, failedPackage, ended("kvferry/kv", "", "fail", "FAIL\tkvferry/kv [build failed]\n")}, 0},
	} {
		if got := retries(runOf(c.events...), realTime); len(got) != c.want {
			t.Errorf("%s: got the retries %v, want %d", name, got, c.want)
		}
	}
}

func TestChaosIsRetriedOnlyForSlowHealing(t *testing.T) {
	const slow = "    chaos_test.go:59: seed 7\n    chaos_test.go:88: p0 holds 90 goroutines\n    chaos_test.go:90: 160 rooms with 600 MB in 10s\n" +
		"    chaos_test.go:66: kill -9, restart at once (d1): healed after 11.5s, want at most 10s\n" +
		"    report_test.go:84: \n        | fault | memory |\n        |---|---|\n        4m2s in all\n    cluster_test.go:101: logs are in /tmp/a (<nil>)\n"
	for more, want := range map[string]int{"": 1, "    chaos_test.go:66: pause (p0): room 4 has 1 wrong byte\n": 0} {
		if got := retries(runOf(ended("kvferry/tests/processes/chaos", "TestChaos", "fail", slow+more)), realTime); len(got) != want {
			t.Errorf("%q: got the retries %v, want %d", more, got, want)
		}
	}
}

func TestARetryRunsOnceAloneWithTheSameSeed(t *testing.T) {
	passes := ended(processes, signals, "pass", "")
	const fails = "\n1 passed, 1 failed, 0 skipped\n"
	for _, c := range []struct {
		second run
		want   string
	}{
		{runOf(passes), "\n1 passed, 0 failed, 0 skipped, 1 passed only on a retry\n"},
		{runOf(lateTest, failedPackage), fails},
		{runOf(ended(processes, signals, "skip", "")), fails},
		{runOf(passes, failedPackage), fails},
	} {
		var commands []string
		runs := []run{runOf(lateTest, ended(processes, "TestOther", "pass", ""), failedPackage), c.second}
		got := summary(test([]string{"-short", "./...", "-seed=7"}, func(args []string) run {
			commands = append(commands, strings.Join(args, " "))
			return runs[len(commands)-1]
		}, io.Discard))
		if !strings.HasSuffix(got, c.want) || !strings.Contains(got, "the node exited after 5.2s") {
			t.Errorf("got %s, want %q and the first failure", got, c.want)
		}
		if alone := processes + " -short -seed=7 -count=1 -run=^" + signals + "$"; len(commands) != 2 || commands[1] != alone {
			t.Errorf("got the commands %q, want a second one of %q", commands, alone)
		}
	}
}

func TestARunWithoutAFailedTestCanFail(t *testing.T) {
	passes := ended("p", "T", "pass", "")
	killed := runOf(passes)
	killed.err = errors.New("signal: killed")
	for name, r := range map[string]run{
		"no test":         runOf(ended("p", "", "pass", "")),
		"a killed go":     killed,
		"a failed build":  runOf(passes, ended("q", "", "fail", "")),
		"a crashed test":  runOf(passes, ended("p", "U", "", "")),
		"a failed repeat": runOf(ended("p", "T", "fail", ""), passes),
	} {
		if failure(r.results()) == nil {
			t.Errorf("%s: got %v, want a failure", name, r.results())
		}
	}
}

// sample misses its limit in the first run, and then does what MORE says.
const sample = `package processes
import ("os"; "testing")
func TestOther(t *testing.T) { t.Skip("needs root") }
func ` + signals + `(t *testing.T) {
	t.Run("first", func(t *testing.T) {
		if os.Mkdir("ran", 0o777) == nil { t.Error("the node exited after 5.2s"); MORE }
	})
}`

func TestTheOutputOfARealGoTestIsUnderstood(t *testing.T) {
	for more, want := range map[string]string{
		"":                    "1 passed, 0 failed, 1 skipped, 1 passed only on a retry\n",
		`t.Error("1 wrong")`:  "0 passed, 2 failed, 1 skipped\n",
		`panic("on purpose")`: "0 passed, 2 failed, 1 skipped\n",
	} {
		t.Chdir(t.TempDir())
		err := cmp.Or(os.MkdirAll("tests/processes", 0o777), os.WriteFile("go.mod", []byte("module kvferry\n"), 0o666),
			os.WriteFile("tests/processes/a_test.go", []byte(strings.Replace(sample, "MORE", more, 1)), 0o666))
		if err != nil {
			t.Fatal(err)
		}
		results := test([]string{"-vet=off", "-run=^Test(Other|ASignal)", "./..."}, goTest, io.Discard)
		if got := summary(results); !strings.HasSuffix(got, want) || !strings.Contains(got, "skipped "+processes+" TestOther: needs root\n") {
			t.Errorf("%s: got\n%swant %s", more, got, want)
		}
	}
}

func TestCompilerErrorsArePrinted(t *testing.T) {
	var out strings.Builder
	if runOf([]event{{Action: "build-output", Output: "undefined: x"}}).print(&out, false); out.String() != "undefined: x" {
		t.Errorf("got %q", &out)
	}
}

func TestEveryRealTimeTestExistsAndHasAReason(t *testing.T) {
	for test, limit := range realTime {
		files, _ := filepath.Glob(filepath.Join("../..", strings.TrimPrefix(test.suite, "kvferry/"), "*_test.go"))
		defines := func(file string) bool {
			source, _ := os.ReadFile(file)
			return bytes.Contains(source, fmt.Appendf(nil, "\nfunc %s(", test.test))
		}
		if !slices.ContainsFunc(files, defines) || limit.why == "" || limit.late == "" {
			t.Errorf("%s: want a test of this name, a reason and a message", test)
		}
	}
}
