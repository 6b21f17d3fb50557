package ctl

import (
	"testing"

	"kvferry/internal/observe/status"
)

func TestAPairSaysOnceWhyItIsNotDirect(t *testing.T) {
	p := status.Pair{Paths: []status.Path{
		{Provider: "shm", Path: "ring", Why: "the driver refused"}, {Provider: "verbs", Path: "direct"}, {Provider: "tcp", Path: "ring", Why: "the driver refused"},
	}}
	if got, want := pairDetail(p), "not direct: the driver refused"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
