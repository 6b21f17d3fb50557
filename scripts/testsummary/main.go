// Testsummary collects the results of all tests that .ci/run starts, in the file that KVFERRY_TEST_RESULTS names.
//
//	testsummary go test ARGUMENT...   runs Go tests, and records the results
//	testsummary junit FILE            records the results in a report of pytest
//	testsummary summary               prints all results, and how to repeat the failures; the exit code is 1 if a test or a step has failed
//	testsummary brief                 the same exit code, with only the totals, failures and what this machine lacks
package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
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
		ran := goTest(args[2:])
		ran.print(os.Stdout, slices.Contains(args, "-v"))
		results := ran.results()
		repeats := repeatGo(results, args[2:], os.Environ())
		return errors.Join(writeResults(file, append(results, repeats...)), failure(results))
	case len(args) == 2 && args[0] == "junit":
		results, err := readJUnit(args[1])
		if err != nil {
			results = []result{{failed, id{pythonSuite, ofCommand}, err.Error()}}
		}
		repeats := repeatPython(results, os.Environ())
		return errors.Join(err, writeResults(file, append(results, repeats...)))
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
