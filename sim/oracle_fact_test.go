package sim

import (
	"slices"
	"testing"

	"kvferry/engine"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

func TestOnlyBreaksOfOneLinkUseUpRepeats(t *testing.T) {
	for name, c := range map[string]struct {
		breaks [][2]string // the node that notices each break, and its peer
		want   bool
	}{
		"too few breaks":         {breaks: slices.Repeat([][2]string{{"p", "d"}}, 6)},
		"just enough breaks":     {breaks: slices.Repeat([][2]string{{"p", "d"}}, 7), want: true},
		"several receivers":      {breaks: slices.Repeat([][2]string{{"p", "d0"}, {"p", "d1"}}, 4)},
		"several senders":        {breaks: slices.Repeat([][2]string{{"p0", "d"}, {"p1", "d"}}, 4)},
		"one link, at both ends": {breaks: slices.Repeat([][2]string{{"p", "d"}, {"d", "p"}}, 4), want: true},
	} {
		sim := &simulation{outcomes: map[messages.RoomID]*outcomes{}, broken: map[rdma.Generation][2]string{}}
		r := &request{sim: sim}
		for i := range c.breaks {
			sim.noteWritten(&engine.WriteDone{Room: r.room, Generation: rdma.Generation{Number: uint64(i)}, Outcome: rdma.Landed})
		}
		if r.mayLackRepeats() {
			t.Errorf("%s: sessions count before they have broken", name)
		}
		for i, link := range c.breaks {
			sim.noteBroken(rdma.Generation{Number: uint64(i)}, link[0], link[1])
		}
		if got := r.mayLackRepeats(); got != c.want {
			t.Errorf("%s: mayLackRepeats is %v, want %v", name, got, c.want)
		}
	}
}
