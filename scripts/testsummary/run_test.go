package main

import (
	"bufio"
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
