package sim

import (
	"testing"
	"time"
)

func TestOverlappingCutsEachLastTheirOwnTime(t *testing.T) {
	for _, short := range []plane{control, data, control | gossip, allPlanes} {
		a, b := &host{index: 0}, &host{index: 1}
		sim := &simulation{hosts: []*host{a, b}}
		all := func(_, _ *host) bool { return true }
		sim.cut(control, 3*time.Second, all)
		sim.cut(short, time.Second, all)
		if sim.runFor(2 * time.Second); !sim.isCut(control, a, b) || sim.isCut(data|gossip, a, b) {
			t.Errorf("after the cut of planes %b has ended: want only the control plane cut", short)
		}
		if sim.runFor(2 * time.Second); sim.isCut(allPlanes, a, b) {
			t.Errorf("after the cut of planes %b and the long cut have ended: want no cut", short)
		}
	}
}
