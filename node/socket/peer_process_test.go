package socket

import (
	"os"
	"testing"
)

func TestAProcessWhosePidWasReusedHasEnded(t *testing.T) {
	pid := os.Getpid()
	for started, want := range map[string]bool{startTime(pid): false, "0": true} {
		if got := (peerProcess{pid: pid, started: started}).ended(); got != want {
			t.Errorf("started at %q: ended is %t, want %t", started, got, want)
		}
	}
}
