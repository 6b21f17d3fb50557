package survey

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/cluster"
	"kvferry/messages/codes"
)

// healthy returns the answers of a ready pair: p on node a, and d on nodes b and c.
func healthy() (all []result) {
	for i, role := range []string{status.Prefill, status.Decode, status.Decode} {
		all = append(all, result{member: cluster.Member{Name: "abc"[i : i+1]}, Answer: Answer{Node: status.Node{
			Engines: []status.Engine{{Instance: role[:1], Role: role, State: "enrolled", Addresses: []string{role + ":80"}}},
			Pairs: []status.Pair{{
				Prefill: "p", Decode: "d", Ready: true, State: "ready", Rosters: "1",
				PrefillEngines: status.Count{Have: 1, Want: 1}, DecodeEngines: status.Count{Have: 2, Want: 2},
			}},
		}}})
	}
	return all
}

func (r *result) pair() *status.Pair { return &r.Node.Pairs[0] }
func (r *result) lose()              { r.Answer, r.err = Answer{}, errLate }

func (r *result) report(state string, why ...string) {
	r.pair().Ready, r.pair().State, r.pair().Why = false, state, why
}

func routesFrom(all []result) status.Routes {
	for i := range all {
		all[i].Answer = readiness(all[i].Node, "")
	}
	return mergeRoutes(all)
}

func TestReadiness(t *testing.T) {
	for name, tc := range map[string]struct {
		change func([]result)
		want   string
	}{
		"only load changes":       {func(r []result) { r[0].Node.Engines[0].Rooms = 9 }, "ready []"},
		"one node waits":          {func(r []result) { r[2].report("waiting", "no link") }, "waiting [no link]"},
		"an unknown state":        {func(r []result) { r[2].report("novel") }, "novel []"},
		"one node drains":         {func(r []result) { r[2].Node.Draining = true }, "draining [node c is draining]"},
		"one node is unreachable": {func(r []result) { r[2].lose() }, "unreachable [1 of 2 engines of d"},
		"one side is unreachable": {func(r []result) { r[0].lose() }, "unreachable [0 of 1 engines of p"},
		"an engine refused":       {func(r []result) { r[2].Node.Engines[0].State = "refused" }, "unreachable [1 of 2"},
		"a stale view":            {func(r []result) { r[1].pair().Rosters = "2" }, "waiting [the nodes do not agree"},
		"a restarted node":        {func(r []result) { r[1].Node.Pairs = nil }, "gathering [node b does not know"},
		"no node knows it":        {func(r []result) { r[0].Node.Pairs, r[1].Node.Pairs, r[2].Node.Pairs = nil, nil, nil }, "gathering [node a"},
		"a drain hides no mismatch": {func(r []result) {
			r[0].Node.Draining = true
			r[1].report("mismatched", "heads")
		}, "mismatched [heads node a is draining]"},
		"nor a wait a drain": {func(r []result) {
			r[0].Node.Pairs, r[2].Node.Draining = nil, true
		}, "draining [node c is draining node a does not know"},
		"each reason once": {func(r []result) {
			r[0].report("mismatched", "heads", "node b#1: heads")
			r[1].report("waiting", "heads", "dtype")
		}, "mismatched [heads dtype]"},
	} {
		all := healthy()
		tc.change(all)
		pairs := routesOf(mergePairs(all))
		routes, ready := routesFrom(all), tc.want == "ready []"
		if got := routes.Pairs[0]; !strings.HasPrefix(fmt.Sprint(got.State, " ", got.Why), tc.want) || got.Ready != ready || !reflect.DeepEqual(pairs, routes.Pairs) {
			t.Errorf("%s: got routes %+v and pairs %+v, want %s", name, got, pairs, tc.want)
		}
		if same := routes.Revision == routesFrom(healthy()).Revision; same != ready {
			t.Errorf("%s: the revision is unchanged: %v", name, same)
		}
	}
}

func TestRoomsAndBytesCountOnce(t *testing.T) {
	type traffic = status.Traffic
	early, late := &status.Failure{Time: time.Unix(1, 0)}, &status.Failure{Time: time.Unix(2, 0)}
	for name, tc := range map[string]struct {
		nodes []traffic // the others do not answer
		want  traffic
	}{
		"decode counts":       {[]traffic{{Complete: 4, Bytes: 90}, {Complete: 3, Bytes: 40}, {Bytes: 50}}, traffic{Complete: 3, Bytes: 90}},
		"excused in failures": {[]traffic{{Complete: 5, Failed: 5}, {Failed: 10}, {}}, traffic{Failed: 10}},
		"decode restarted":    {[]traffic{{Complete: 1857, Failed: 3, Bytes: 99}, {}, {}}, traffic{Complete: 1857, Failed: 3, Bytes: 99}},
		"and went on":         {[]traffic{{Complete: 9, Failed: 3, Bytes: 99}, {Complete: 1, Failed: 20, Bytes: 5}, {Bytes: 6}}, traffic{Complete: 9, Failed: 20, Bytes: 99}},
		"prefill restarted":   {[]traffic{{Complete: 1, Bytes: 10}, {Complete: 9, Failed: 3, Bytes: 40}, {Bytes: 50}}, traffic{Complete: 9, Failed: 3, Bytes: 90}},
		"decode is missing":   {[]traffic{{Complete: 4, Bytes: 99}}, traffic{Complete: 4, Bytes: 99}},
		"both saw a failure":  {[]traffic{{Failed: 1, LastFailure: early}, {Failed: 1, LastFailure: late}, {}}, traffic{Failed: 1, LastFailure: late}},
		"only prefill saw it": {[]traffic{{Failed: 1, LastFailure: early}, {}, {}}, traffic{Failed: 1, LastFailure: early}},
		"only decode saw it":  {[]traffic{{}, {Failed: 1, LastFailure: early}, {}}, traffic{Failed: 1, LastFailure: early}},
	} {
		all := healthy()[:len(tc.nodes)]
		for i := range all {
			all[i].pair().Traffic = tc.nodes[i]
		}
		if got := mergePairs(all)[0].Traffic; got != tc.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tc.want)
		}
	}
}

func TestAMergedLinkGoesByCodesAndNotByWords(t *testing.T) {
	for _, code := range []string{codes.FirstChoice, codes.PeerPrefers} {
		dialer := status.Link{Node: "a", Peer: "b", Why: "reworded", WhyCode: codes.PassedOver}
		other := status.Link{Node: "b", Peer: "a", Why: "also: reworded", WhyCode: code}
		for _, views := range [][]status.Link{{dialer, other}, {other, dialer}} {
			if got := mergeLinks(views); got[0].Why != dialer.Why {
				t.Errorf("got %+v from %+v", got, views)
			}
		}
	}
}

func TestAnIdleSideDoesNotHideAFault(t *testing.T) {
	idle, down := status.Link{Node: "a", Peer: "b", State: "idle"}, status.Link{Node: "b", Peer: "a", State: "down"}
	for _, views := range [][]status.Link{{idle, down}, {down, idle}} {
		if got := mergeLinks(views); got[0].State != "down" {
			t.Errorf("got %+v from %+v", got, views)
		}
	}
}

func TestOmittedPairsAreDeclared(t *testing.T) {
	all := healthy()
	all[0].Answer = withinLimit(all[0].Node, 0)
	if c := mergeCluster(time.Time{}, all, true); len(c.Pairs) != 0 || len(c.Missing) != 1 || c.Members[0].State != "alive" {
		t.Errorf("got %+v", c)
	}
}

func TestOrderAndLimitOfRooms(t *testing.T) {
	room := func(start int64, seconds float64, outcome, waits string) status.Room {
		return status.Room{Room: uint64(start), Started: time.Unix(start, 0), Seconds: seconds, Outcome: outcome, WaitsFor: waits}
	}
	all := healthy()
	all[0].Rooms = status.Rooms{Omitted: 5, Rooms: []status.Room{room(3, 0, "", "x"), room(2, 0, "", "x"), room(6, 1, "complete", "")}}
	all[1].Rooms.Rooms = []status.Room{room(1, 0, "failed", "a fence"), room(4, 9, "failed", ""), room(5, 1, "complete", "")}
	all[2].lose()
	got, order := mergeRooms(all, status.RoomQuery{Limit: 2}), ""
	for _, r := range got.Rooms {
		order += fmt.Sprint(r.Room)
	}
	if order != "1246" || got.Omitted != 6 || len(got.Missing) != 1 {
		t.Errorf("got %+v", got)
	}
}

// BenchmarkRoutesOfAThousandNodes measures one change of readiness, with half of the nodes on each side.
func BenchmarkRoutesOfAThousandNodes(b *testing.B) {
	for _, width := range []int{10, 1} {
		b.Run(fmt.Sprint(width, " nodes per instance"), func(b *testing.B) {
			all, whole := make([]result, 1000), status.Count{Have: width, Want: width}
			for i := range all {
				role := []string{status.Prefill, status.Decode}[i/500]
				own := fmt.Sprint(role, i%500/width)
				all[i].member.Name, all[i].Node.Engines = fmt.Sprint(i), []status.Engine{{Instance: own, Role: role, State: "enrolled"}}
				for k := range 500 / width {
					r := status.Route{Prefill: own, Decode: fmt.Sprint(status.Decode, k), Ready: true, PrefillEngines: whole, DecodeEngines: whole}
					if role == status.Decode {
						r.Prefill, r.Decode = fmt.Sprint(status.Prefill, k), own
					}
					all[i].Routes = append(all[i].Routes, r)
				}
			}
			for b.Loop() {
				mergeRoutes(all)
			}
		})
	}
}

func TestEachNodeDescribesItsOwnEndOfTheRails(t *testing.T) {
	end := func(node, port string) status.Ports { return status.Ports{Node: node, Working: []string{port}} }
	named, unnamed := status.FarPort{Node: "b", Port: "x", GPU: "0000:19:00.0"}, status.FarPort{Node: "b", Port: "y"}
	a := &status.Rails{Local: end("a", "own"), Remote: end("b", "heard"), Far: []status.FarPort{{Node: "b", Port: "x"}, unnamed}}
	b := &status.Rails{Local: end("b", "own"), Remote: end("a", "heard"), Far: []status.FarPort{named}}
	for _, c := range [][3]*status.Rails{
		{a, b, {Local: a.Local, Remote: b.Local, Far: []status.FarPort{unnamed, named}}},
		{nil, b, {Local: b.Remote, Remote: b.Local, Far: b.Far}},
		{a, nil, a},
		{nil, nil, nil},
	} {
		got := mergeLinks([]status.Link{{Node: "a", Peer: "b", Rails: c[0]}, {Node: "b", Peer: "a", Rails: c[1]}})[0].Rails
		if !reflect.DeepEqual(got, c[2]) {
			t.Errorf("got %+v, want %+v", got, c[2])
		}
	}
}

func TestAPairListsItsBrokenLinksOnce(t *testing.T) {
	link := func(node, peer, state string) status.Link { return status.Link{Node: node, Peer: peer, State: state} }
	broken := []status.Link{link("a", "b", "connecting")}
	for name, change := range map[string]func([]result){
		"the nodes have forgotten the pair": func(r []result) { r[0].Node.Pairs, r[1].Node.Pairs = nil, nil },
		"the pair lists the link too":       func(r []result) { r[0].pair().Links = broken },
		"one node does not report it":       func(r []result) { r[1].Node.Links = nil },
	} {
		all := healthy()
		all[0].Node.Links = []status.Link{broken[0], link("a", "c", "idle"), link("a", "another", "down")}
		all[1].Node.Links = []status.Link{link("b", "a", "connecting")}
		change(all)
		for i := range all {
			all[i].Answer = withinLimit(all[i].Node, pairsMost)
		}
		if got := mergePairs(all)[0].Links; !reflect.DeepEqual(got, broken) {
			t.Errorf("%s: got %+v, want %+v", name, got, broken)
		}
	}
}
