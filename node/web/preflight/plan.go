package preflight

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/internal/modelname"
	"kvferry/pairing"
)

// Outside describes the nodes that may be shut out because the operator has set no key.
type Outside struct {
	Remedy   string   // what lets them in; "" with a key or certificates
	Refusing []string // the gossip addresses of those that are known
}

// Plan lists the checks of a preflight. The data checks come last and have no result yet. nodes must be sorted.
func Plan(nodes []string, routes status.Routes, engines []status.Engine, dead []status.Member, outside Outside) []status.Check {
	checks := nodeChecks(nodes, routes.Missing, engines, dead, outside)
	fits, paths := fitChecks(routes, outside.Remedy)
	answering := slices.DeleteFunc(slices.Clone(nodes), func(node string) bool {
		return slices.ContainsFunc(routes.Missing, func(m status.Missing) bool { return m.Node == node })
	})
	if len(paths) == 0 {
		paths = barePaths(answering)
	}
	checks = slices.Concat(checks, fits, dataChecks(nodes, paths))
	for i := range checks {
		checks[i].Total = len(checks)
	}
	return checks
}

func nodeChecks(nodes []string, missing []status.Missing, engines []status.Engine, dead []status.Member, outside Outside) (checks []status.Check) {
	faults := map[string][]string{}
	for _, m := range dead {
		faults[m.Name] = append(faults[m.Name], "it is dead")
	}
	for _, address := range outside.Refusing {
		faults[address] = []string{"it refuses this node: unless its cluster name differs, " + outside.Remedy}
	}
	for _, m := range missing {
		faults[m.Node] = append(faults[m.Node], m.Why)
	}
	for _, e := range engines {
		if e.State != "enrolled" {
			faults[e.Node] = append(faults[e.Node], fmt.Sprintf("engine %s %s is %s: %s", e.Instance, e.Rank, e.State, e.Why))
		}
	}
	for _, node := range slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Clone(nodes), maps.Keys(faults))))) {
		checks = append(checks, status.Check{Kind: "node", From: node, OK: len(faults[node]) == 0, Why: strings.Join(faults[node], "; ")})
	}
	if len(checks) == 1 && checks[0].OK {
		checks[0].Why = "it is the only member, so no data was moved"
	}
	return checks
}

// path is a direction in which data moves between two nodes.
type path struct{ from, to string }

// fitChecks checks the pairs, and returns the paths of every checked pair, ready or not. Two instances match if
// they have the same model and revision. A pair that does not match is skipped if both of its instances have a
// match in other pairs.
func fitChecks(routes status.Routes, remedy string) (checks []status.Check, paths map[path]bool) {
	instances, paired, matched := map[string]status.Instance{}, map[string]bool{}, map[string]bool{}
	for _, in := range routes.Instances {
		instances[in.Name] = in
	}
	sameModel := func(r status.Route) bool {
		p, d := instances[r.Prefill], instances[r.Decode]
		return modelname.Same(p.Model, d.Model) && modelname.Revision(p.ModelRevision) == modelname.Revision(d.ModelRevision)
	}
	for _, r := range routes.Pairs {
		paired[r.Prefill], paired[r.Decode] = true, true
		if sameModel(r) {
			matched[r.Prefill], matched[r.Decode] = true, true
		}
	}
	paths = map[path]bool{}
	for _, r := range routes.Pairs {
		if !sameModel(r) && matched[r.Prefill] && matched[r.Decode] {
			continue
		}
		check := status.Check{Kind: "fit", From: r.Prefill, To: r.Decode, OK: r.Ready}
		if !r.Ready {
			check.Why = r.State + ": " + strings.Join(r.Why, "; ")
		}
		if r.State == pairing.Gathering.String() {
			check.Why = engine.WithRemedy(check.Why, remedy)
		}
		checks = append(checks, check)
		for _, from := range instances[r.Prefill].Nodes {
			for _, to := range instances[r.Decode].Nodes {
				paths[path{from, to}] = true
			}
		}
	}
	for _, in := range routes.Instances {
		if !paired[in.Name] && in.SameServer != "" {
			checks = append(checks, status.Check{Kind: "fit", From: in.Name, Why: engine.WithRemedy("the cluster has no other server", remedy)})
		} else if !paired[in.Name] {
			checks = append(checks, status.Check{Kind: "fit", From: in.Name, Why: engine.WithRemedy("the cluster has only "+in.Role+" instances", remedy)})
		}
	}
	maps.DeleteFunc(paths, func(p path, _ bool) bool { return p.from == p.to })
	return checks, paths
}

// barePaths returns the paths for a cluster without pairs. Each node sends to the nodes after it in the list,
// wrapping around. bareChecksMost limits how many nodes it sends to.
func barePaths(nodes []string) map[path]bool {
	paths := map[path]bool{}
	for i, from := range nodes {
		for step := range min(len(nodes)-1, max(1, bareChecksMost/len(nodes))) {
			paths[path{from, nodes[(i+1+step)%len(nodes)]}] = true
		}
	}
	return paths
}

// dataChecks returns a check for each path, ordered by the receiver's index in nodes minus the sender's. Paths
// with the same difference have different senders and different receivers, so concurrent checks spread over the nodes.
func dataChecks(nodes []string, paths map[path]bool) (checks []status.Check) {
	index := map[string]int{}
	for i, node := range nodes {
		index[node] = i
	}
	for _, p := range slices.SortedFunc(maps.Keys(paths), func(a, b path) int {
		return cmp.Or(cmp.Compare(index[b.to]-index[b.from], index[a.to]-index[a.from]), cmp.Compare(a.from, b.from))
	}) {
		checks = append(checks, status.Check{Kind: "data", From: p.from, To: p.to})
	}
	return checks
}
