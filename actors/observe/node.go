package observe

import (
	"slices"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/messages"
	"kvferry/pairing"
)

// Node combines the registry's pairs and engines, the snapshots of the local engines, and the recorded
// links and traffic.
func (r *Recorder) Node(now time.Time, pairs []pairing.PairStatus, known []pairing.EngineStatus, local []*engine.Inspection) status.Node {
	node := status.Node{Name: r.node, Engines: []status.Engine{}, Pairs: []status.Pair{}, Links: r.Links(), Counters: r.Counters()}
	linksTo := map[string][]status.Link{} // by instance
	here := map[string]bool{}             // instances with an engine on this node
	byPeer := make(map[string]status.Link, len(node.Links))
	for _, l := range node.Links {
		byPeer[l.Peer] = l
	}
	for _, e := range known {
		name := e.Engine.Instance
		if i := slices.IndexFunc(local, func(in *engine.Inspection) bool { return in.Engine == e.Engine }); i >= 0 {
			here[name] = true
			node.Engines = append(node.Engines, status.Engine{
				Node: r.node, Role: Role(e.Role == messages.Role_ROLE_PREFILL), Instance: name, Rank: e.Engine.ShortRank(),
				Model: local[i].Model, ModelRevision: local[i].Revision, Software: local[i].Software, Addresses: local[i].Addresses,
				State: e.State.String(), Why: e.Text, Load: loadOf(now, local[i]),
			})
		}
		toNode := func(l status.Link) bool { return l.Peer == e.Node.Name }
		if l, ok := byPeer[e.Node.Name]; ok && !slices.ContainsFunc(linksTo[name], toNode) {
			linksTo[name] = append(linksTo[name], l)
		}
	}
	for _, p := range pairs {
		own, other := p.Decode, p.Prefill
		if !here[own] {
			own, other = other, own
		}
		pair := status.Pair{
			Prefill: p.Prefill, Decode: p.Decode, Ready: p.State == pairing.Ready, State: p.State.String(),
			PrefillEngines: status.Count{Have: p.PrefillHave, Want: p.PrefillWant},
			DecodeEngines:  status.Count{Have: p.DecodeHave, Want: p.DecodeWant},
			Links:          append([]status.Link{}, linksTo[other]...), Traffic: r.Traffic(now, p.Prefill, p.Decode),
		}
		for _, path := range p.Paths {
			pair.Paths = append(pair.Paths, status.Path(path))
		}
		for _, reason := range p.Reasons {
			pair.Why = append(pair.Why, reason.GetText())
		}
		for _, in := range local {
			if in.Engine.Instance == own && in.First() {
				pair.InFlight += in.InFlight[other]
			}
		}
		node.Pairs = append(node.Pairs, pair)
	}
	return node
}
