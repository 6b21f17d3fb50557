// Testsummary collects the results of all tests that .ci/run starts, in the file that KVFERRY_TEST_RESULTS names.
//
//	testsummary go test ARGUMENT...   runs Go tests, retries those that may be retried, and records the results
//	testsummary junit FILE            records the results in a report of pytest
//	testsummary summary               prints all results; the exit code is 1 if a test or a step has failed
//	testsummary brief                 the same, but it prints only the totals, failures and what this machine lacks
package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
)

const resultsVariable = "KVFERRY_TEST_RESULTS"

func main() {
	if err := command(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "testsummary:", err)
		os.Exit(1)
	}
}

func command(args []string) error {
	file, err := os.OpenFile(os.Getenv(resultsVariable), os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o666)
	if err != nil {
		return fmt.Errorf("%s: %w", resultsVariable, err)
	}
	defer file.Close()
	os.Unsetenv(resultsVariable) // tests of the scripts must not add results
	earlier, err := readResults(file)
	if err != nil {
		return err
	}
	switch {
	case len(args) > 2 && args[0] == "go" && args[1] == "test":
		results := test(args[2:], goTest, os.Stdout)
		return errors.Join(writeResults(file, results), failure(results))
	case len(args) == 2 && args[0] == "junit":
		results, err := readJUnit(args[1])
		return errors.Join(err, writeResults(file, results))
	case slices.Equal(args, []string{"brief"}):
		fmt.Print(brief(earlier))
		return failure(earlier)
	case slices.Equal(args, []string{"summary"}):
		fmt.Print(summary(earlier))
		return failure(earlier)
	}
	return fmt.Errorf("got the arguments %q, want go test, junit, summary or brief", args)
}

// goTest runs go test with some arguments, and prints each package as soon as it has passed.
func goTest(args []string) run {
	c := exec.Command("go", append([]string{"test", "-json"}, args...)...)
	c.Stderr = os.Stderr
	pipe, err := c.StdoutPipe()
	if err == nil {
		err = c.Start()
	}
	if err != nil {
		return run{err: err}
	}
	events := slices.Collect(announced(bufio.NewReader(pipe), os.Stdout))
	return parse(slices.Values(events), c.Wait())
}

// test runs Go tests, and then each test that may be retried. It prints every run and returns the final results.
func test(args []string, start func(args []string) run, out io.Writer) []result {
	verbose := slices.Contains(args, "-v")
	first := start(args)
	first.print(out, verbose)
	results := first.results()
	for _, r := range retries(first, realTime) {
		alone := argumentsAlone(args, r.id)
		fmt.Fprintf(out, "\nretrying: go test %s\n", strings.Join(alone, " "))
		second := start(alone)
		second.print(out, verbose)
		results = afterRetry(results, r, second.results())
	}
	return results
}
