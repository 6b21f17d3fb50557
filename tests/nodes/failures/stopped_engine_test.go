package failures

import (
	"strings"
	"testing"
	"time"

	"kvferry/tests/support/harness"
)

// An engine with a ring stops carrying out orders, as one does while it compiles a kernel. Its room outlasts
// a pause of minutes. After a longer one it fails, and the cause names the engine.
func TestARoomWaitsForAStoppedEngineButNotForEver(t *testing.T) {
	for _, prefill := range []bool{true, false} {
		harness.TestLossIn(t, []harness.Mode{harness.Ring}, func(t *testing.T, w *harness.Cluster) {
			p := harness.NewPair(w)
			p.Wait()
			stopped := p.Decode
			if prefill {
				stopped = p.Prefill[1]
			}
			for room, pause := range []time.Duration{4 * time.Minute, 6 * time.Minute} {
				stopped.Stop(true)
				time.AfterFunc(pause, func() { stopped.Stop(false) })
				sent, received := p.Carry(harness.Ask{Room: uint64(room + 1), Length: 200, Wait: 10 * time.Minute}, true)
				if room == 0 {
					p.Complete(sent, received)
				} else if want := "engine " + stopped.ID().String() + " has copied nothing"; !strings.Contains(received.Cause, want) {
					t.Errorf("got %+v, want a cause with %q", received, want)
				}
			}
			p.AtRest()
		})
	}
}
