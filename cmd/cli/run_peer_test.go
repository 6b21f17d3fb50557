package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/freeze"
)

// warnings returns the lines above level info, and checks that every line names the node once.
func (p *supervised) warnings(t *testing.T, node string) (found []string) {
	t.Helper()
	for line := range strings.Lines(p.log.String()) {
		var entry struct{ Level, Node string }
		noError(t, json.Unmarshal([]byte(line), &entry))
		if entry.Node != node || strings.Count(line, `"node":`) != 1 {
			t.Errorf("want the key node once, with the value %s: %s", node, line)
		}
		if entry.Level != "info" {
			found = append(found, line)
		}
	}
	return found
}

// link opens the link between two nodes without engines, by a preflight.
func link(t *testing.T, a, b *supervised) {
	t.Helper()
	a.httpAddress(t) // the node has started
	a.log.await(t, "member up")
	b.log.await(t, "member up")
	if code, stdout, stderr := kvferry("preflight", "--address", b.httpAddress(t)); code != 0 {
		t.Fatalf("preflight: exit code %d: %s%s", code, stdout, stderr)
	}
	a.log.await(t, "link up")
	b.log.await(t, "link up")
}

// Each node runs in its own process, so that the test also sees what libraries write to standard error.
func TestAFailedPeerCausesOneWarningAndALeavingPeerNone(t *testing.T) {
	extent.Rare(t, "waits for peers to time out")
	for _, tc := range []struct {
		signal           os.Signal // nil freezes the peer
		keepOpen         bool
		warnings, fences int
	}{
		{syscall.SIGTERM, true, 0, 0}, {syscall.SIGKILL, true, 1, 1}, {nil, true, 1, 1},
		{syscall.SIGTERM, false, 0, 0}, {syscall.SIGKILL, false, 1, 0},
	} {
		t.Run(fmt.Sprint(tc.signal, ", keep open: ", tc.keepOpen), func(t *testing.T) {
			t.Parallel()
			environ := []string{"KVFERRY_BIND=127.0.0.1:0", "KVFERRY_LOG_JSON=true", "KVFERRY_PROVIDERS=tcp", fmt.Sprint("KVFERRY_LINK_KEEP_OPEN=", tc.keepOpen)}
			a := supervise(t, "", environ, "run", "--name", "a")
			b := supervise(t, "", environ, "run", "--name", "b", "--join", a.log.await(t, `"gossip":"(.*?)"`))
			link(t, a, b)
			for end := time.Now().Add(time.Minute); !tc.keepOpen && b.status(t).Links[0].State != "idle"; time.Sleep(10 * time.Millisecond) {
				if time.Now().After(end) {
					t.Fatal("the link does not go idle")
				}
			}
			if tc.signal == nil {
				freeze.Process(t, a.Process.Pid)
			} else {
				noError(t, a.Process.Signal(tc.signal))
			}
			b.log.await(t, "no other node answers any more")
			b.log.await(t, "link lost")
			if got := append(a.warnings(t, "a"), b.warnings(t, "b")...); len(got) != tc.warnings {
				t.Errorf("got %d warnings, want %d: %s", len(got), tc.warnings, got)
			}
			if got := b.status(t).Counters.Fences; got != uint64(tc.fences) {
				t.Errorf("got %d fences, want %d", got, tc.fences)
			}
		})
	}
}

func (p *supervised) status(t *testing.T) (n status.Node) {
	t.Helper()
	response, err := (&http.Client{Timeout: time.Minute}).Get("http://" + p.httpAddress(t) + "/v1/node")
	noError(t, err)
	defer response.Body.Close()
	noError(t, json.NewDecoder(response.Body).Decode(&n))
	return n
}
