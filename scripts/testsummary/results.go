package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
)

// id names a test. The suite is a Go package, or the command that runs other tests.
type id struct{ suite, test string }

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
	retried outcome = "retried" // passed only on a retry
	failed  outcome = "failed"

	shortened  outcome = "shortened" // -short has skipped the test or a part of it
	differing  outcome = "differing" // the test has taken another mode under the race detector
	stepPassed outcome = "step-passed"
	stepFailed outcome = "step-failed"
	stepLeft   outcome = "step-left" // the step has not run
)

var (
	// ofTests lists the outcomes of tests. If a test runs several times, the one that is listed last counts.
	ofTests = []outcome{skipped, passed, retried, failed}
	others  = []outcome{shortened, differing, stepPassed, stepFailed, stepLeft}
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

// turns is the number of parts into which a turn divides the slow tests.
const turns = 4

// leftOut returns the go test arguments that run the tests which -short has skipped or shortened.
// If turn is not empty, it is a number that chooses one part of them.
func leftOut(results []result, turn string) (string, error) {
	all := testsWith(results, shortened)
	if len(all) == 0 {
		return "", errors.New("-short has skipped nothing")
	}
	first, step := 0, 1
	if turn != "" {
		number, err := strconv.ParseUint(turn, 10, 63)
		if err != nil {
			return "", fmt.Errorf("%s: got %q, want a whole number", turnVariable, turn)
		}
		// The number's remainder chooses the modes of a test. The part must not depend on it, or a test would always get one mode.
		step = min(turns, len(all))
		first = int(number / turns % uint64(step))
	}
	var part []id
	for i := first; i < len(all); i += step {
		part = append(part, all[i])
	}
	return selecting(part), nil
}

// testsWith returns the tests that have an outcome, sorted and each once.
func testsWith(results []result, o outcome) (all []id) {
	for _, r := range results {
		if r.outcome == o {
			all = append(all, r.id)
		}
	}
	slices.SortFunc(all, func(a, b id) int { return strings.Compare(a.String(), b.String()) })
	return slices.Compact(all)
}

// selecting returns the go test arguments that run some sorted tests, or "" if there are none.
func selecting(all []id) string {
	if len(all) == 0 {
		return ""
	}
	var tests, packages []string
	for _, i := range all {
		tests = append(tests, i.test)
		packages = append(packages, i.suite)
	}
	return fmt.Sprintf("-run=^(%s)$ %s", strings.Join(tests, "|"), strings.Join(slices.Compact(packages), " "))
}
