package survey

import (
	"testing"
	"time"

	"kvferry/cluster"
	"kvferry/tests/support/virtual"
)

func TestADeadNodeStaysListedForAWhile(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := newNetwork(3).nodes[0].survey
		for name, reason := range map[string]cluster.Reason{"died": cluster.Dead, "back": cluster.Dead, "left": cluster.Left, "restarted": cluster.Replaced} {
			s.OnGossip(cluster.Down{Member: cluster.Member{Name: name}, Reason: reason})
		}
		s.OnGossip(cluster.Up{Member: cluster.Member{Name: "back"}})
		if c, _ := s.Cluster(""); len(c.Members) != 4 || c.Members[3].Name != "died" || c.Members[3].State != "dead" {
			t.Errorf("got %+v, want the three members and the node that died", c.Members)
		}
		time.Sleep(deadShown + time.Second)
		if c, _ := s.Cluster(""); len(c.Members) != 3 {
			t.Errorf("much later: got %+v", c.Members)
		}
	})
}
