package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"iter"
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

// entry is what one run shows of a test. An entry without a test stands for its package.
type entry struct {
	id
	action  string // pass, fail or skip; "" if the test did not end
	output  []byte
	seconds float64
}

func (e *entry) failed() bool { return e.action == "fail" || e.action == "" }

// run is the outcome of one go test command.
type run struct {
	entries []*entry
	build   string // what the compiler and vet printed
	err     error  // of the command
}

// announced yields the lines of go test -json as they come, and prints the duration of each package that passes.
func announced(in *bufio.Reader, out io.Writer) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for {
			line, _ := in.ReadBytes('\n')
			var v event
			if json.Unmarshal(line, &v) == nil && v.Test == "" && v.Action == "pass" {
				fmt.Fprintf(out, "ok  %-40s %7.1f s\n", v.Package, v.Elapsed)
			}
			if len(line) == 0 || !yield(line) {
				return
			}
		}
	}
}

// parse reads the output of go test -json. err is the command's error.
func parse(lines iter.Seq[[]byte], err error) run {
	r, byID := run{err: err}, map[id]*entry{}
	for line := range lines {
		var v event
		if json.Unmarshal(line, &v) != nil {
			v.Output = string(line)
		}
		if v.Package == "" {
			r.build += v.Output
			continue
		}
		e := byID[id{v.Package, v.Test}]
		if e == nil {
			e = &entry{id: id{v.Package, v.Test}}
			byID[e.id], r.entries = e, append(r.entries, e)
		}
		e.output = append(e.output, v.Output...)
		if (v.Action == "pass" || v.Action == "fail" || v.Action == "skip") && e.action != "fail" {
			e.action, e.seconds = v.Action, v.Elapsed
		}
	}
	return r
}

// explained reports whether a test below e has failed, which makes e fail too.
func (r run) explained(e *entry) bool {
	return slices.ContainsFunc(r.entries, func(below *entry) bool { return below != e && below.within(e.id) && below.failed() })
}

// results returns a result for each test, and a failure for each package or command that fails by itself.
func (r run) results() (all []result) {
	for _, e := range r.entries {
		switch {
		case e.test == "" && e.failed() && !r.explained(e):
			all = append(all, result{failed, id{e.suite, ofPackage}, "failed outside its tests"})
		case e.test == "":
		case e.failed():
			all = append(all, result{failed, e.id, ""})
		case e.action == "skip":
			all = append(all, result{skipped, e.id, strings.Join(messages(e.output), "; ")})
		default:
			all = append(all, result{passed, e.id, ""})
		}
	}
	if failure(all) == nil && (r.err != nil || len(all) == 0) {
		all = append(all, result{failed, id{"go test", ofCommand}, fmt.Sprint(cmp.Or[any](r.err, "ran no test"))})
	}
	return all
}

var (
	// framing matches the lines that package testing and go test print around tests.
	framing = regexp.MustCompile(`^ *(=== [A-Z]+ .*|--- (PASS|FAIL|SKIP): .*|PASS|FAIL|FAIL\t\S+\t[\d.]+s|exit status 1)$`)
	// logPrefix matches the start of a message from t.Log, t.Error and the like.
	logPrefix = regexp.MustCompile(`^ {4}\w+\.go:\d+: `)
)

// messages splits a test's output into its messages, without their file and line. Any other line, such as
// one of a panic, is a message of its own.
func messages(output []byte) (all []string) {
	for line := range strings.Lines(string(output)) {
		line = strings.TrimSuffix(line, "\n")
		if more, continues := strings.CutPrefix(line, "        "); continues && len(all) > 0 && !framing.MatchString(line) {
			all[len(all)-1] += "\n" + more
		} else if !framing.MatchString(line) {
			all = append(all, logPrefix.ReplaceAllString(line, ""))
		}
	}
	return all
}

// print prints the output of failed tests. With verbose, it prints all output.
func (r run) print(out io.Writer, verbose bool) {
	fmt.Fprint(out, r.build)
	for _, e := range r.entries {
		switch {
		case e.failed():
			fmt.Fprintf(out, "\nFAILED %s\n%s\n", e.id, abridged(slices.Collect(strings.Lines(string(e.output)))))
		case e.test != "" && verbose:
			for _, m := range messages(e.output) {
				fmt.Fprintf(out, "%s: %s\n", e.test, m)
			}
		}
	}
}

// abridged cuts a long test output to its beginning, plus the crash report or the last lines.
func abridged(lines []string) string {
	const part = 100
	if len(lines) <= 2*part {
		return strings.Join(lines, "")
	}
	end := slices.IndexFunc(lines, func(l string) bool {
		return strings.HasPrefix(l, "panic: ") || strings.HasPrefix(l, "fatal error: ") || strings.HasPrefix(l, "SIG") || strings.HasPrefix(l, "WARNING: DATA RACE")
	})
	if end < part {
		end = len(lines) - part
	}
	return fmt.Sprintf("%s... %d lines\n%s... %d lines\n", strings.Join(lines[:part], ""), end-part,
		strings.Join(lines[end:min(end+part, len(lines))], ""), max(len(lines)-end-part, 0))
}
