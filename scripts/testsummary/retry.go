package main

import (
	"bytes"
	"regexp"
	"slices"
	"strings"
)

// raceReport begins a report of the race detector. The report can stand in the output of a test that passes.
const raceReport = "WARNING: DATA RACE"

// retry is a top-level test to run once more.
type retry struct {
	id
	reason string
}

// retries returns the tests to run once more. It returns none unless missed time limits of listed tests
// explain every failure of the run: any other message, whatever it says, forbids all retries.
func retries(r run, listed map[id]limited) (all []retry) {
	for _, e := range r.entries {
		if bytes.Contains(e.output, []byte(raceReport)) {
			return nil
		}
		if !e.failed() {
			continue
		}
		limit := listed[e.top()] // allows no message if the test is not listed, or if e is a package
		late, only := missed(messages(e.output), limit)
		if e.action == "" || !only || len(late) == 0 && !r.explained(e) {
			return nil
		}
		if len(late) > 0 && !slices.ContainsFunc(all, func(r retry) bool { return r.id == e.top() }) {
			all = append(all, retry{e.top(), late[0] + " (" + limit.why + ")"})
		}
	}
	return all
}

// missed returns the messages that report a missed limit, and whether all others are the test's usual notes.
func missed(messages []string, limit limited) (late []string, only bool) {
	matches := func(pattern, message string) bool {
		return pattern != "" && regexp.MustCompile("^(?:"+pattern+")$").MatchString(message)
	}
	for _, m := range messages {
		if matches(limit.late, m) {
			late = append(late, m)
		} else if !matches(limit.notes, m) {
			return nil, false
		}
	}
	return late, true
}

// argumentsAlone returns the arguments of go test that run only one test. All flags stay, and so does a seed
// among them. Of two flags with one name, go test uses the last.
func argumentsAlone(args []string, test id) []string {
	flags := slices.DeleteFunc(slices.Clone(args), func(arg string) bool {
		return strings.HasPrefix(arg, "./") || strings.HasPrefix(arg, "kvferry/")
	})
	return slices.Concat([]string{test.suite}, flags, []string{"-count=1", "-run=^" + test.test + "$"})
}

// afterRetry returns the results of a run after one retry. Only a retry that passes replaces the failure.
func afterRetry(first []result, r retry, second []result) []result {
	if !slices.Contains(second, result{passed, r.id, ""}) || failure(second) != nil {
		return append(first, result{failed, r.id, "did not pass its retry either; at first: " + r.reason})
	}
	others := slices.DeleteFunc(slices.Clone(first), func(old result) bool { return old.within(r.id) })
	return slices.Concat(others, second, []result{{retried, r.id, r.reason}})
}
