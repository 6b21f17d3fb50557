package survey

import (
	"testing"
	"time"

	"kvferry/cluster"
	"kvferry/pairing"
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
		time.Sleep(pairing.LossShown + time.Second)
		if c, _ := s.Cluster(""); len(c.Members) != 3 {
			t.Errorf("much later: got %+v", c.Members)
		}
	})
}

func TestWhichEndsOfANodeAreDeaths(t *testing.T) {
	member := func(name string) cluster.Member { return cluster.Member{Name: name} }
	decode := func(name string, end cluster.End) cluster.Event {
		return cluster.Announced{Member: member(name), Engines: cluster.Engines{Decode: true, End: end}}
	}
	dies, leaves := cluster.Down{Member: member("a"), Reason: cluster.Dead}, cluster.Down{Member: member("a"), Reason: cluster.Left}
	prefill := cluster.Announced{Member: member("pod"), Engines: cluster.Engines{Prefill: true}}
	for name, c := range map[string]struct {
		events []cluster.Event
		dead   int
	}{
		"it dies":                      {[]cluster.Event{decode("a", cluster.Untold), dies}, 1},
		"its stopping server kills it": {[]cluster.Event{decode("a", cluster.Planned), dies}, 0},
		"it follows its lost server":   {[]cluster.Event{decode("a", cluster.Lost), leaves}, 1},
		"a new pod takes its role":     {[]cluster.Event{decode("a", cluster.Untold), dies, decode("pod", cluster.Untold)}, 0},
		"a new pod has another role":   {[]cluster.Event{decode("a", cluster.Untold), dies, prefill}, 1},
		"an old node announces again":  {[]cluster.Event{decode("a", cluster.Untold), decode("b", cluster.Untold), dies, decode("b", cluster.Untold)}, 1},
	} {
		var d deaths
		for _, e := range c.events {
			d.step(time.Time{}, e)
		}
		if got := d.recent(time.Time{}, nil); len(got) != c.dead {
			t.Errorf("%s: got %v, want %d dead", name, got, c.dead)
		}
	}
}
