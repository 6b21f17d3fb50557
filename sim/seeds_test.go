package sim

import "testing"

// These runs reach states that fewer than one seed in 100,000 reaches.
func TestRareRunsPass(t *testing.T) {
	for seed, state := range map[uint64]string{285182: "decode ranks hold different requests, and two more have pages at the decider"} {
		if r := Run(seed, Options{}); r.Failed != nil {
			t.Errorf("seed %d (%s): %v", seed, state, r.Failed)
		}
	}
}
