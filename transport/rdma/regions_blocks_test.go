package rdma

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestRemovedRegionsAreUnknownAndTakeNoSpace(t *testing.T) {
	r, rng := NewRegions(), rand.New(rand.NewPCG(1, 2))
	var live []RegionID
	for range 20 * blockRegions {
		live = append(live, r.Add(&Memory{}))
		for len(live) > rng.IntN(10) {
			i := rng.IntN(len(live))
			if err := r.Remove(live[i]); err != nil {
				t.Fatal(err)
			}
			live = slices.Delete(live, i, i+1)
		}
		for id := range r.last + 2 {
			if _, known := r.Length(id); known != slices.Contains(live, id) {
				t.Fatalf("region %d: got known = %v, with the regions %v", id, known, live)
			}
		}
		if len(r.blocks) > len(live) {
			t.Fatalf("got %d blocks for %d regions", len(r.blocks), len(live))
		}
	}
}
