package tests

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/backoff"
)

// The times of libraries that docs/timeouts.md names are those of the versions that are used.
func TestTimesOfLibraries(t *testing.T) {
	page, err := os.ReadFile(timeoutsPage)
	if err != nil {
		t.Fatal(err)
	}
	says := func(text string) {
		t.Helper()
		if !strings.Contains(strings.Join(strings.Fields(string(page)), " "), text) {
			t.Errorf("%s does not say %q", timeoutsPage, text)
		}
	}
	if want := (backoff.Config{BaseDelay: time.Second, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 2 * time.Minute}); backoff.DefaultConfig != want {
		t.Errorf("the back-off of gRPC is %+v, and %s has that of %+v", backoff.DefaultConfig, timeoutsPage, want)
	}
	says("(1 s, then 1.6 times as long each time, 2 min at most; it begins anew after each connection")
	says("also what was sent and is not acknowledged by the peer's kernel")

	// What no exported name says stands in the sources.
	for _, x := range []struct{ module, file, text string }{
		{"google.golang.org/grpc", "clientconn.go", "ac.backoffIdx = 0"},
		{"google.golang.org/grpc", "internal/transport/http2_client.go", "SetTCPUserTimeout(conn, kp.Timeout)"},
	} {
		dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", x.module).Output()
		if err != nil {
			t.Fatal(err)
		}
		source, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), x.file))
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(source), x.text) {
			t.Errorf("%s: %s has no %q any more: is what %s says of it still so?", x.module, x.file, x.text, timeoutsPage)
		}
	}
}
