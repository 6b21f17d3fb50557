package survey

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"kvferry/actors/observe/status"
)

// fleet returns hosts with eight instances each. Each pair has a number of links.
func fleet(prefills, decodes, links int) *network {
	w, one := newNetwork(prefills+decodes), status.Count{Have: 1, Want: 1}
	for i, n := range w.nodes {
		n.status = status.Node{}
		for k := range 8 {
			role := status.Decode
			if i < prefills {
				role = status.Prefill
			}
			n.status.Engines = append(n.status.Engines, status.Engine{Instance: fmt.Sprint(i, "-", k), Role: role, State: "enrolled"})
		}
	}
	pair := status.Pair{Ready: true, State: "ready", PrefillEngines: one, DecodeEngines: one, Links: make([]status.Link, links)}
	for _, p := range w.nodes[:prefills] {
		for _, d := range w.nodes[prefills:] {
			for k := range 64 {
				pair.Prefill, pair.Decode = p.status.Engines[k/8].Instance, d.status.Engines[k%8].Instance
				p.status.Pairs, d.status.Pairs = append(p.status.Pairs, pair), append(d.status.Pairs, pair)
			}
		}
	}
	return w
}

func TestAllPairsAreListedWhileTheirTotalFits(t *testing.T) {
	for _, tc := range []struct{ prefills, decodes, links, unlisted int }{
		{2, 28, 1, 0}, {28, 2, 1, 0}, {2, 28, 8, 0}, {6, 65, 1, 0}, {16, 16, 1, 0}, {20, 20, 1, 40}, {2, 28, 14, 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			w, want := fleet(tc.prefills, tc.decodes, tc.links), 64*tc.prefills*tc.decodes
			if tc.unlisted > 0 {
				want = 0
			}
			c, err := w.nodes[0].survey.Cluster("")
			isAbsent := func(m status.Missing) bool { return !m.OnlyPairs }
			if err != nil || len(c.Pairs) != want || len(c.Missing) != tc.unlisted || slices.ContainsFunc(c.Missing, isAbsent) {
				t.Errorf("%+v: got %d pairs, missing %+v, %v; want %d pairs", tc, len(c.Pairs), c.Missing, err, want)
			}
			if c, _ := w.nodes[0].survey.Cluster("0"); len(c.Pairs) != 64*tc.decodes || c.Missing != nil {
				t.Errorf("%+v: got %d pairs of one node, missing %+v", tc, len(c.Pairs), c.Missing)
			}
		})
	}
}

func TestNodesGetWhatTheirPairsNeedAndNoMoreThanTheTotal(t *testing.T) {
	all := healthy()
	all[1].Answer, all[2].Answer = Answer{OmittedPairs: 10, NeededLimit: 20}, Answer{OmittedPairs: 10, NeededLimit: 79}
	if got := secondLimits(all, 100); len(got) != 2 || got[all[1].member] != 20 || got[all[2].member] != 79 {
		t.Errorf("got %v, want 20 and 79", got)
	}
	if got := secondLimits(all, 99); got != nil {
		t.Errorf("got %v, want no second query", got)
	}
}
