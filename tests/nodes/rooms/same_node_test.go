package rooms

import (
	"strings"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/tests/support/harness"
)

// A node has no link to itself, so such a pair is refused before the first request.
func TestBothSidesOnOneNodeAreRefusedWithTheReason(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		m := w.Start("a", "10.0.0.1")
		w.Attach(m, "p", harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 8), kv.Rank{}, true)
		w.Attach(m, "d", harness.Layout(t, harness.SmallModel(), 1, 1, 16, kv.NHD, 8), kv.Rank{}, false)
		err := m.WaitPaired(w.Ctx(10*time.Second), "p", "d")
		if err == nil || !strings.Contains(err.Error(), "same node") || !strings.Contains(err.Error(), "a#") {
			t.Errorf("got %v, want an error that names the shared node", err)
		}
	})
}
