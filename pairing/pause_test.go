package pairing

import (
	"testing"
	"time"
)

// Between two hosts, shm never connects, and only the node that dials learns that. Neither it nor the backoff may keep
// the nodes from the provider that works.
func TestALinkInUseIsUpSoonAfterAPauseOfItsData(t *testing.T) {
	for pause := time.Second; pause <= 14*time.Second; pause += 700 * time.Millisecond {
		for _, age := range []time.Duration{0, 2 * time.Minute} { // after a minute, the failure of shm is forgotten
			x := &twoProviders{harness: newHarness(), t: t}
			x.mended = true
			x.offers["p"] = []string{"unreachable", "stalls"}
			x.offers["d"] = []string{"unreachable", "stalls"}
			x.start("100h")
			x.run(age)
			x.wants("stalls")
			x.mended = false
			x.p.step(x.d.id, FenceWanted{Kind: FenceSilence})
			x.run(pause)
			x.mended = true
			ended := x.now
			x.wants("stalls")
			// A real dial goes on after the pause, but this one lasts until ConnectTimeout.
			if took := x.now.Sub(ended); took > 6200*time.Millisecond || x.bad != "" {
				t.Errorf("after a pause of %v, the link was down for %v more. %s", pause, took, x.bad)
			}
		}
	}
}
