package cli

import (
	"encoding/json"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvferry/internal/status"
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

// The libraries log too, so this takes whole processes.
func TestAPeerThatFailsIsOneWarningAndOneThatLeavesIsNone(t *testing.T) {
	for signal, faults := range map[os.Signal]int{syscall.SIGTERM: 0, syscall.SIGKILL: 1, syscall.SIGSTOP: 1} {
		t.Run(signal.String(), func(t *testing.T) {
			t.Parallel()
			environ := []string{"KVFERRY_BIND=127.0.0.1:0", "KVFERRY_LOG_JSON=true", "KVFERRY_PROVIDERS=tcp"}
			a := supervise(t, "", environ, "run", "--name", "a")
			b := supervise(t, "", environ, "run", "--name", "b", "--join", a.log.await(t, `"gossip":"(.*?)"`))
			a.log.await(t, "link up")
			b.log.await(t, "link up")
			noError(t, a.Process.Signal(signal))
			b.log.await(t, "no seed lets")
			if got := append(a.warnings(t, "a"), b.warnings(t, "b")...); len(got) != faults {
				t.Errorf("got %d warnings, want %d: %s", len(got), faults, got)
			}
			response, err := (&http.Client{Timeout: time.Minute}).Get("http://" + b.httpAddress(t) + "/v1/node")
			noError(t, err)
			defer response.Body.Close()
			var n status.Node
			noError(t, json.NewDecoder(response.Body).Decode(&n))
			if n.Counters.Fences != uint64(faults) {
				t.Errorf("got %d fences, want %d", n.Counters.Fences, faults)
			}
		})
	}
}
