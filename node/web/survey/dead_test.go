package survey

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvferry/cluster"
	"kvferry/pairing"
)

func TestADeadNodeStaysListedForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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

func TestEachNewNodeEndsOneDeathForGood(t *testing.T) {
	const dead = "up a, decode a, up b, decode b, dies a, "
	for steps, want := range map[string]string{
		dead + "leaves b":                                   "a",
		dead + "idle b, decode b":                           "a",
		dead + "wait 29m":                                   "a",
		dead + "wait 30m":                                   "",
		dead + "up pod":                                     "a",
		dead + "dies b, up b, decode b":                     "a",
		dead + "dies b, up pod, decode pod, decode pod":     "b",
		dead + "dies b, up a, up pod, decode pod":           "",
		dead + "up pod, decode pod, leaves b":               "",
		dead + "up pod, decode pod, leaves pod":             "",
		dead + "up pod, decode pod, dies pod":               "pod",
		dead + "up pod, decode pod, up a, decode a, dies a": "a",
	} {
		var d deaths
		var now time.Time
		for step := range strings.SplitSeq(steps, ", ") {
			verb, name, _ := strings.Cut(step, " ")
			m := cluster.Member{Name: name}
			pause, _ := time.ParseDuration(name)
			now = now.Add(pause)
			d.step(now, map[string]cluster.Event{
				"up":       cluster.Up{Member: m},
				"decode":   cluster.Announced{Member: m, Engines: cluster.Engines{Decode: true}},
				"idle":     cluster.Announced{Member: m, Engines: cluster.Engines{End: cluster.Planned}},
				"dies":     cluster.Down{Member: m, Reason: cluster.Dead},
				"leaves":   cluster.Down{Member: m, Reason: cluster.Left},
				"restarts": cluster.Down{Member: m, Reason: cluster.Replaced},
			}[verb])
		}
		var names []string
		for _, m := range d.recent(now, nil) {
			names = append(names, m.Name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("%s: got %q dead, want %q", steps, got, want)
		}
	}
}
