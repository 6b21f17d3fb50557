// Testsummary reads the output of go test -json. It prints the counts per package, the output of
// failed tests, and the reasons for skipped ones. A test that is skipped in one run and passes in a
// later one counts as passed.
//
// With -left-out it prints the go test arguments that run the tests skipped by -short.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

// event is one line of go test -json, as cmd/test2json documents it.
type event struct {
	Action  string
	Package string
	Test    string
	Output  string
	Elapsed float64
}

type counts struct {
	passed, failed, skipped int
	seconds                 float64
}

func main() {
	leftOut := flag.Bool("left-out", false, "print the go test arguments that run the tests skipped by -short")
	flag.Parse()
	do := summarize
	if *leftOut {
		do = printLeftOut
	}
	if err := do(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "testsummary:", err)
		os.Exit(1)
	}
}

func summarize(in io.Reader, out io.Writer) error {
	packages := map[string]*counts{}
	output := map[string][]string{} // by package and test
	var failed, skipped []string
	passed := map[string]bool{}
	running := map[string]bool{} // by package and test; these count as failed if the test binary crashes
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			fmt.Fprintln(out, lines.Text()) // build output
			continue
		}
		key := e.Package + " " + e.Test
		p := packages[e.Package]
		if p == nil {
			p = &counts{}
			packages[e.Package] = p
		}
		switch e.Action {
		case "run", "cont":
			running[key] = true
		case "pause", "pass", "fail", "skip":
			delete(running, key)
		}
		switch {
		case e.Action == "build-output":
			fmt.Fprint(out, e.Output)
		case e.Action == "pass" && passed[key], e.Action == "skip" && (passed[key] || slices.Contains(skipped, key)):
			// An earlier run has counted this test.
		case e.Action == "output":
			output[key] = append(output[key], e.Output)
		case e.Action == "pass" && e.Test != "":
			if i := slices.Index(skipped, key); i >= 0 {
				skipped = slices.Delete(skipped, i, i+1)
				p.skipped--
			}
			p.passed++
			passed[key] = true
			delete(output, key)
		case e.Action == "fail":
			failed = append(failed, key)
			if e.Test != "" {
				p.failed++
				break
			}
			for _, open := range slices.Sorted(maps.Keys(running)) {
				if strings.HasPrefix(open, key) {
					failed = append(failed, open)
					p.failed++
				}
			}
		case e.Action == "skip" && e.Test != "":
			p.skipped++
			skipped = append(skipped, key)
		}
		if e.Test == "" && e.Elapsed > 0 {
			p.seconds = e.Elapsed
		}
	}
	if err := lines.Err(); err != nil {
		return err
	}
	report(out, packages, output, failed, skipped)
	return nil
}

// shortSkip matches the log line of a test that -short skips or shortens.
var shortSkip = regexp.MustCompile(`: -short: `)

// printLeftOut prints the names of the tests that -short has skipped or shortened, and their packages.
func printLeftOut(in io.Reader, out io.Writer) error {
	var tests, packages []string
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil || e.Action != "output" || !shortSkip.MatchString(e.Output) {
			continue
		}
		test, _, _ := strings.Cut(e.Test, "/")
		tests, packages = append(tests, test), append(packages, e.Package)
	}
	if len(tests) == 0 {
		return errors.Join(lines.Err(), errors.New("-short has skipped nothing"))
	}
	slices.Sort(tests)
	slices.Sort(packages)
	_, err := fmt.Fprintf(out, "-run ^(%s)$ %s\n", strings.Join(slices.Compact(tests), "|"), strings.Join(slices.Compact(packages), " "))
	return errors.Join(lines.Err(), err)
}

func report(out io.Writer, packages map[string]*counts, output map[string][]string, failed, skipped []string) {
	var total counts
	for _, name := range slices.Sorted(maps.Keys(packages)) {
		p := packages[name]
		if p.passed+p.failed+p.skipped == 0 {
			continue
		}
		fmt.Fprintf(out, "%-40s %5d passed %3d failed %3d skipped %7.1f s\n", name, p.passed, p.failed, p.skipped, p.seconds)
		total.passed, total.failed, total.skipped = total.passed+p.passed, total.failed+p.failed, total.skipped+p.skipped
	}
	for _, key := range failed {
		fmt.Fprintf(out, "\nFAILED %s\n%s", key, shortened(output[key]))
	}
	for _, key := range skipped {
		fmt.Fprintf(out, "\nskipped %s\n%s", key, strings.Join(output[key], ""))
	}
	fmt.Fprintf(out, "\n%d passed, %d failed, %d skipped\n", total.passed, total.failed, total.skipped)
}

// shortened abridges a long test output to its beginning, plus the crash report or the last lines.
func shortened(lines []string) string {
	const part = 100
	if len(lines) <= 2*part {
		return strings.Join(lines, "")
	}
	end := slices.IndexFunc(lines, func(l string) bool {
		return strings.HasPrefix(l, "panic: ") || strings.HasPrefix(l, "fatal error: ") || strings.HasPrefix(l, "SIG")
	})
	if end < part {
		end = len(lines) - part
	}
	return fmt.Sprintf("%s... %d lines\n%s... %d lines\n", strings.Join(lines[:part], ""), end-part,
		strings.Join(lines[end:min(end+part, len(lines))], ""), max(len(lines)-end-part, 0))
}
