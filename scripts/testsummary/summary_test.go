package main

import (
	"strings"
	"testing"
)

func TestSummaryCountsEachTestOnceAndShowsCompilerErrors(t *testing.T) {
	const pass, skip = `{"Action":"pass","Package":"p","Test":"T"}` + "\n", `{"Action":"skip","Package":"p","Test":"T"}` + "\n"
	for events, want := range map[string]string{
		pass + pass: "1 passed, 0 failed, 0 skipped",
		pass + skip: "1 passed, 0 failed, 0 skipped",
		skip + pass: "1 passed, 0 failed, 0 skipped",
		skip + skip: "0 passed, 0 failed, 1 skipped",
		`{"Action":"build-output","Output":"undefined: x"}`: "undefined: x",
	} {
		var out strings.Builder
		if err := summarize(strings.NewReader(events), &out); err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("%s: got %q and error %v, want %q", events, &out, err, want)
		}
	}
}
