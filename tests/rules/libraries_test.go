package rules

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/backoff"
)

const timeoutsPage = "../../docs/go.md"

// The library time-outs in docs/go.md match the library versions in use.
func TestLibraryTimeoutsMatchThePage(t *testing.T) {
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
		t.Errorf("gRPC's backoff is %+v, but %s describes %+v", backoff.DefaultConfig, timeoutsPage, want)
	}
	says("starts at 1 s and grows by a factor of 1.6, up to 2 min. It is reset after each connection")
	says("to sent data that the peer's kernel has not acknowledged")

	// gRPC does not export these two behaviours, so check its source.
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
			t.Errorf("%s: %s no longer contains %q: check that %s is still correct", x.module, x.file, x.text, timeoutsPage)
		}
	}
}
