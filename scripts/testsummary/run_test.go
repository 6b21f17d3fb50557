package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
)

func TestAPackageIsAnnouncedBeforeTheNextLineIsRead(t *testing.T) {
	const events = `{"Action":"pass","Package":"a","Test":"T"}
{"Action":"pass","Package":"a"}
{"Action":"fail","Package":"b"}
no newline`
	var out, got strings.Builder
	for line := range announced(bufio.NewReader(strings.NewReader(events)), &out) {
		got.Write(line)
		if want := min(strings.Count(got.String(), "\n")-1, 1); strings.Count(out.String(), "ok  ") != want {
			t.Errorf("after %s: got %q, want %d packages", line, out.String(), want)
		}
	}
	if got.String() != events {
		t.Errorf("got the lines %q, want %q", got.String(), events)
	}
}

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

func TestCompilerErrorsArePrinted(t *testing.T) {
	var out strings.Builder
	if runOf([]event{{Action: "build-output", Output: "undefined: x"}}).print(&out, false); out.String() != "undefined: x" {
		t.Errorf("got %q", &out)
	}
}
