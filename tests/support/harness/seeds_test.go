package harness

import "testing"

func TestEveryNumberOfSeedsRunsAtLeastOne(t *testing.T) {
	t.Setenv("KVFERRY_SEEDS", "")
	for n := uint64(1); n <= 10; n++ {
		if first, last := Seeds(t, n); first < 1 || last < first || last > n {
			t.Errorf("got the seeds %d to %d, want some of 1 to %d", first, last, n)
		}
	}
}
