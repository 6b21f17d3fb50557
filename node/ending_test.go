package node

import (
	"testing"
	"time"

	"kvferry/cluster"
	"kvferry/kv"
	"kvferry/messages"
)

func TestANodesEndDoesNotDependOnWhichRankGoesFirst(t *testing.T) {
	first, now := messages.Engine{Instance: "d"}, time.Unix(1e9, 0)
	second := messages.Engine{Instance: "d", Rank: kv.Rank{TP: 1}}
	for name, c := range map[string]struct {
		lost [2]bool // in the order in which the node learns it
		want cluster.End
	}{
		"both say goodbye":             {[2]bool{false, false}, cluster.Planned},
		"one is too slow to say it":    {[2]bool{false, true}, cluster.Planned},
		"both are lost without a word": {[2]bool{true, true}, cluster.Lost},
	} {
		for _, order := range [][]messages.Engine{{first, second}, {second, first}} {
			e := endings{told: map[messages.Engine]cluster.End{}}
			e.tell(first, c.lost[0])
			e.tell(second, c.lost[1])
			for i, id := range order {
				if e.gone(now, id); e.end(now, 1-i) != c.want {
					t.Errorf("%s, after %v went: got %v, want %v", name, order[:i+1], e.end(now, 1-i), c.want)
				}
			}
		}
	}
}

func TestAGoodbyeCoversNeitherAnotherInstanceNorAnEarlierLoss(t *testing.T) {
	lost, other := messages.Engine{Instance: "d"}, messages.Engine{Instance: "other"}
	e := endings{told: map[messages.Engine]cluster.End{}}
	e.tell(other, false)
	e.tell(lost, true)
	e.tell(messages.Engine{Instance: "d", Rank: kv.Rank{TP: 1}}, false)
	e.tell(lost, true)
	if e.told[lost] != cluster.Lost {
		t.Errorf("got %v, want %v", e.told[lost], cluster.Lost)
	}
}
