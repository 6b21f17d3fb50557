package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// id names a test. The suite is a Go package, or the command that runs other tests.
type id struct{ suite, test string }

// These take the place of a test in a failure that belongs to none.
const (
	ofPackage = "(package)"
	ofCommand = "(command)"
)

func (i id) String() string { return strings.TrimSpace(i.suite + " " + i.test) }

// top returns the top-level test of a subtest.
func (i id) top() id {
	test, _, _ := strings.Cut(i.test, "/")
	return id{i.suite, test}
}

// within reports whether i is a test itself, one of its subtests, or a test of a package.
func (i id) within(outer id) bool {
	return i.suite == outer.suite && (outer.test == "" || i.test == outer.test || strings.HasPrefix(i.test, outer.test+"/"))
}

// outcome is the first field of a result.
type outcome string

const (
	skipped outcome = "skipped"
	passed  outcome = "passed"
	failed  outcome = "failed"

	stepPassed outcome = "step-passed"
	stepFailed outcome = "step-failed"
	stepLeft   outcome = "step-left" // the step has not run

	repeat outcome = "repeat" // its detail is a command that repeats a failure
)

var (
	// ofTests lists the outcomes of tests. If a test runs several times, the one that is listed last counts.
	ofTests = []outcome{skipped, passed, failed}
	others  = []outcome{stepPassed, stepFailed, stepLeft, repeat}
)

// result is one line of the results file: outcome, suite, test and detail, separated by tabs.
// scripts/results.sh and tests/engines/report.py write such lines too.
type result struct {
	outcome outcome
	id
	detail string
}

func readResults(in io.Reader) (all []result, err error) {
	text, err := io.ReadAll(in)
	for line := range strings.Lines(string(text)) {
		f := strings.SplitN(strings.TrimSuffix(line, "\n"), "\t", 4)
		if len(f) < 4 || !slices.Contains(slices.Concat(ofTests, others), outcome(f[0])) {
			return nil, fmt.Errorf("got the result %q, want a known outcome, a suite, a test and a detail", line)
		}
		all = append(all, result{outcome(f[0]), id{f[1], f[2]}, f[3]})
	}
	return all, err
}

func writeResults(out io.Writer, results []result) error {
	var text strings.Builder
	oneField := strings.NewReplacer("\t", " ", "\n", " ").Replace
	for _, r := range results {
		fmt.Fprintf(&text, "%s\t%s\t%s\t%s\n", r.outcome, oneField(r.suite), oneField(r.test), oneField(r.detail))
	}
	_, err := io.WriteString(out, text.String())
	return err
}

// failure returns an error if a test or a step has failed.
func failure(results []result) error {
	if i := slices.IndexFunc(results, func(r result) bool { return r.outcome == failed || r.outcome == stepFailed }); i >= 0 {
		return fmt.Errorf("%s failed", results[i].id)
	}
	return nil
}
