package sim

import (
	"testing"

	"kvferry/internal/engine"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

func TestOnlyBreaksOfOneLinkUseUpPosts(t *testing.T) {
	for name, c := range map[string]struct {
		breaks [][2]string // the node that notices each break, and its peer
		want   bool
	}{
		"too few breaks":         {breaks: [][2]string{{"p", "d"}, {"p", "d"}}},
		"several receivers":      {breaks: [][2]string{{"p", "d0"}, {"p", "d1"}, {"p", "d0"}}},
		"several senders":        {breaks: [][2]string{{"p0", "d"}, {"p1", "d"}, {"p0", "d"}}},
		"one link, at both ends": {breaks: [][2]string{{"p", "d"}, {"d", "p"}, {"p", "d"}}, want: true},
	} {
		sim := &simulation{outcomes: map[messages.RoomID]*outcomes{}, broken: map[rdma.Generation][2]string{}}
		sim.plan.limits.Posts = 3
		r := &request{sim: sim}
		for i := range c.breaks {
			sim.noteWritten(&engine.WriteDone{Room: r.room, Generation: rdma.Generation{Number: uint64(i)}, Outcome: rdma.Landed})
		}
		if r.mayLackPosts() {
			t.Errorf("%s: sessions count before they have broken", name)
		}
		for i, link := range c.breaks {
			sim.noteBroken(rdma.Generation{Number: uint64(i)}, link[0], link[1])
		}
		if got := r.mayLackPosts(); got != c.want {
			t.Errorf("%s: mayLackPosts is %v, want %v", name, got, c.want)
		}
	}
}
