package survey

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"kvferry/actors/observe/status"
)

type pairName struct{ prefill, decode string }

// states lists the states of a pair. If several apply, the later one is shown.
var states = []string{"ready", "waiting", "gathering", "unreachable", "draining", status.Silent, "mismatched", status.Lost}

func routesOf(pairs []status.Pair) []status.Route {
	routes := make([]status.Route, len(pairs))
	for i, p := range pairs {
		routes[i] = status.Route{
			Prefill: p.Prefill, Decode: p.Decode, Ready: p.Ready, State: p.State, Why: p.Why,
			PrefillEngines: p.PrefillEngines, DecodeEngines: p.DecodeEngines, Rosters: p.Rosters,
		}
	}
	return routes
}

// mergeRoutes merges answers of KindRoutes.
func mergeRoutes(all []result) status.Routes {
	r := status.Routes{Instances: instancesOf(all), Missing: missing(all)}
	r.Pairs = judgePairs(all, r.Instances)
	unloaded := slices.Clone(r.Instances)
	for i := range unloaded {
		unloaded[i].Load = status.Load{}
	}
	r.Revision = digest(unloaded, r.Pairs)
	return r
}

// routesVia keeps the pairs that have an engine on a node. An empty name keeps all.
func routesVia(r status.Routes, node string) status.Routes {
	if node == "" {
		return r
	}
	there := map[string]bool{}
	for _, in := range r.Instances {
		there[in.Name] = slices.Contains(in.Nodes, node)
	}
	r.Pairs = slices.DeleteFunc(slices.Clone(r.Pairs), func(p status.Route) bool { return !there[p.Prefill] && !there[p.Decode] })
	return r
}

// instancesOf groups the engines by instance, and sorts the instances by name. It counts only the engines
// that are on their instance's roster.
func instancesOf(all []result) []status.Instance {
	byName := map[string]status.Instance{}
	for _, r := range all {
		for _, e := range r.Node.Engines {
			if e.State != "enrolled" && e.State != "fencing" && e.State != status.Silent {
				continue
			}
			in := byName[e.Instance]
			byName[e.Instance] = status.Instance{
				Name: e.Instance, Role: e.Role, Model: e.Model, ModelRevision: e.ModelRevision, SameServer: cmp.Or(in.SameServer, e.SameServer),
				Addresses: appendNew(in.Addresses, e.Addresses...), Nodes: appendNew(in.Nodes, r.member.Name),
				Engines: in.Engines + 1, Draining: in.Draining || r.Node.Draining, Load: highest(in.Load, e.Load),
			}
		}
	}
	instances := slices.AppendSeq([]status.Instance{}, maps.Values(byName))
	slices.SortFunc(instances, func(a, b status.Instance) int { return cmp.Compare(a.Name, b.Name) })
	return instances
}

func highest(a, b status.Load) status.Load {
	return status.Load{
		Rooms: max(a.Rooms, b.Rooms), Queued: max(a.Queued, b.Queued), OldestSeconds: max(a.OldestSeconds, b.OldestSeconds),
		PagesTotal: max(a.PagesTotal, b.PagesTotal), PagesHeld: max(a.PagesHeld, b.PagesHeld), PagesQuarantined: max(a.PagesQuarantined, b.PagesQuarantined),
		WaitsForSpace: a.WaitsForSpace || b.WaitsForSpace,
	}
}

func appendNew(list []string, more ...string) []string {
	for _, s := range more {
		if !slices.Contains(list, s) {
			list = append(list, s)
		}
	}
	return list
}

// view is one node's report on a pair.
type view struct {
	node string
	*status.Route
}

// judgePairs returns a route for each pair of a prefill and a decode instance, sorted by name. If a node's
// answer omits its pairs (see withinLimit), judgePairs skips every pair that has an engine on that node.
func judgePairs(all []result, instances []status.Instance) []status.Route {
	views, omitted, draining := map[pairName][]view{}, map[string]bool{}, map[string]bool{}
	byName := map[string]status.Instance{}
	for _, in := range instances {
		byName[in.Name] = in
	}
	for _, name := range pairsOf(instances, instances) {
		views[name] = nil
	}
	for _, r := range all {
		draining[r.member.Name] = draining[r.member.Name] || r.Node.Draining
		for _, e := range r.Node.Engines {
			omitted[e.Instance] = omitted[e.Instance] || r.OmittedPairs > 0
		}
		for i, p := range r.Routes {
			name := pairName{p.Prefill, p.Decode}
			views[name] = append(views[name], view{r.member.Name, &r.Routes[i]})
		}
	}
	maps.DeleteFunc(views, func(n pairName, _ []view) bool {
		return omitted[n.prefill] || omitted[n.decode] || withinServer(byName[n.prefill], byName[n.decode])
	})
	routes := make([]status.Route, 0, len(views))
	for _, n := range slices.SortedFunc(maps.Keys(views), pairName.compare) {
		routes = append(routes, judge(n, byName[n.prefill], byName[n.decode], views[n], draining))
	}
	return routes
}

// pairsOf returns the pairs of each prefill instance in from with each decode instance in to.
func pairsOf(from, to []status.Instance) (names []pairName) {
	for _, p := range from {
		for _, d := range to {
			if p.Role == status.Prefill && d.Role == status.Decode {
				names = append(names, pairName{p.Name, d.Name})
			}
		}
	}
	return names
}

// withinServer reports whether two instances are roles of one server on one node. A node sets SameServer only if all its
// instances with both roles belong to one server.
func withinServer(prefill, decode status.Instance) bool {
	shareNode := slices.ContainsFunc(prefill.Nodes, func(node string) bool { return slices.Contains(decode.Nodes, node) })
	return shareNode && prefill.SameServer != "" && decode.SameServer != ""
}

func (a pairName) compare(b pairName) int {
	return cmp.Or(strings.Compare(a.prefill, b.prefill), strings.Compare(a.decode, b.decode))
}

// judge marks a pair as ready only if all its engines are on nodes that answer, each of those nodes reports the
// pair ready with the same rosters, and none of them drains.
func judge(name pairName, prefill, decode status.Instance, views []view, draining map[string]bool) status.Route {
	r := status.Route{Prefill: name.prefill, Decode: name.decode, Ready: true, State: "ready"}
	for _, node := range slices.Concat(prefill.Nodes, decode.Nodes) {
		if draining[node] {
			markNotReady(&r, "draining", "node "+node+" is draining")
		}
		if !slices.ContainsFunc(views, func(v view) bool { return v.node == node }) {
			markNotReady(&r, "gathering", "node "+node+" does not know the other instance yet, or has no working link to it")
		}
	}
	for _, v := range views {
		r.PrefillEngines, r.DecodeEngines = higher(r.PrefillEngines, v.PrefillEngines), higher(r.DecodeEngines, v.DecodeEngines)
		if !v.Ready {
			markNotReady(&r, v.State, v.Why...)
		} else {
			r.Rosters = cmp.Or(r.Rosters, v.Rosters)
			if r.Rosters != v.Rosters {
				markNotReady(&r, "waiting", "the nodes do not agree on the engines of the two instances yet")
			}
		}
	}
	count := func(c *status.Count, instance string, answering int) {
		if answering < c.Have {
			markNotReady(&r, "unreachable", fmt.Sprintf("%d of %d engines of %s are on nodes that answer", answering, c.Want, instance))
		}
		c.Have = answering
	}
	count(&r.PrefillEngines, name.prefill, prefill.Engines)
	count(&r.DecodeEngines, name.decode, decode.Engines)
	return r
}

func higher(a, b status.Count) status.Count {
	return status.Count{Have: max(a.Have, b.Have), Want: max(a.Want, b.Want)}
}

// markNotReady marks a pair as not ready. The first reason is one for the state that is shown.
// Nodes repeat each other's reasons with a prefix, and those repeats are dropped.
func markNotReady(r *status.Route, state string, reasons ...string) {
	if r.Ready || slices.Index(states, state) > slices.Index(states, r.State) {
		r.Ready, r.State = false, state
		reasons, r.Why = slices.Concat(reasons, r.Why), nil
	}
	for _, why := range reasons {
		same := func(known string) bool { return unquoted(known) == unquoted(why) }
		if len(r.Why) < reasonsMost && !slices.ContainsFunc(r.Why, same) {
			r.Why = append(r.Why, why)
		}
	}
}

// unquoted removes the prefix "node NAME: " from a reason.
func unquoted(why string) string {
	if prefix, rest, ok := strings.Cut(why, ": "); ok && strings.HasPrefix(prefix, "node ") && strings.Count(prefix, " ") == 1 {
		return rest
	}
	return why
}
