package sim

import (
	"testing"
)

// These seeds have orders of events that few others have.
func TestRareSeedsBreakNoRule(t *testing.T) {
	for what, seed := range map[string]uint64{
		"silence interrupts several probes, and the ring is forbidden":      1054040,
		"a rank is lost while a room's pairing is on its way":               1023376,
		"a new address, while only the way to its instance pauses":          2020195,
		"a writer goes quiet before its last part is scattered":             5134394,
		"a link is still suspect when a request names a missing server":     5164124,
		"a stopped rank holds twins for longer than its link is used":       35973756766546,
		"three sessions break before a stopped engine scatters a part":      35974218082937,
		"a mapping is refused just after a false death, without the ring":   731011729,
		"three fences take the arrivals of a write that has landed":         770022476,
		"a provider sickens just after its fallback has failed to connect":  35975270049500,
		"a link that was not heard comes up just before its outage ends it": 35975270244150,
		"the supervisor stalls between a loss and the end of its pair":      841099800,
	} {
		Many(t.Context(), seed, 1, Options{}, func(r Result) bool {
			if r.Failed != nil {
				t.Errorf("%s: seed %d: %v", what, seed, r.Failed)
			}
			return true
		})
	}
}
