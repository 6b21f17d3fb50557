package backlog

import (
	"testing"
	"time"

	"kvferry/tests/support/extent"
)

func TestEqualRoomsEndInTheOrderOfTheirArrival(t *testing.T) {
	extent.Slow(t)
	const gap = time.Microsecond
	for _, path := range allPaths {
		for _, tp := range []int{1, 2, 4} {
			shape{plugin: vllm, path: path, decodes: []int{tp}, roomTakes: time.Second}.run(t, func(t *testing.T, f *fleet) {
				f.complete(f.burst(1)...)
				var all []*room
				for range rooms {
					all = append(all, f.ask(0, 2*tokens, ranks))
					time.Sleep(gap)
				}
				f.complete(all...)
				// A rank that writes to two begins with the one whose grant has come first. Meanwhile, the next room may take
				// the other's slots, which hold a whole room here. So two neighbors may then end in either order.
				back := 1
				if tp > ranks {
					back = 2
				}
				for i, r := range all {
					want := time.Duration(i+4) * 2 * f.roomTakes // its sum may wait behind the open copies of later rooms
					if r.took > want || i >= back && r.took+gap < all[i-back].took {
						t.Errorf("room %d of the burst ended after %v, want after room %d, and within %v", i, r.took, i-back, want)
					}
				}
			})
		}
	}
}

func TestAShortRoomOvertakesABacklog(t *testing.T) {
	for _, path := range allPaths {
		shape{plugin: vllm, path: path, decodes: []int{2}, roomTakes: time.Second}.run(t, func(t *testing.T, f *fleet) {
			for range rooms {
				f.ask(0, 2*tokens, ranks)
			}
			time.Sleep(3 * time.Second)
			early := f.ask(0, 7, ranks)
			time.Sleep(15 * time.Second)
			late := f.ask(0, 7, ranks)
			f.complete(early, late)
			if took := max(early.took, late.took); took > 6*f.roomTakes {
				t.Errorf("got %v and %v, want at most the time of three long rooms", early.took, late.took)
			}
		})
	}
}
