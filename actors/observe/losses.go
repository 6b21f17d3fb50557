package observe

import (
	"fmt"
	"slices"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/internal/modelname"
	"kvferry/messages"
	"kvferry/pairing"
)

// AddLosses adds lost engines to a node's report, and marks their pairs. An instance that has no rank left gets a pair with
// each local instance of the other role and the same model.
func (r *Recorder) AddLosses(now time.Time, node *status.Node, losses []pairing.Loss, known []pairing.EngineStatus) {
	seen := map[string]bool{}
	for _, l := range losses {
		lost := status.Engine{
			Node: l.Node.Name, Role: Role(l.Role == messages.Role_ROLE_PREFILL), Instance: l.Engine.Instance, Rank: l.Engine.ShortRank(),
			Model: l.Model, ModelRevision: l.Revision, State: status.Lost, Why: l.Why, LostAt: l.At,
		}
		node.Lost = append(node.Lost, lost)
		if seen[lost.Instance] {
			continue
		}
		seen[lost.Instance] = true
		for _, e := range node.Engines {
			if e.Role != lost.Role && modelname.Same(e.Model, lost.Model) {
				r.ensurePair(now, node, e, lost, l.Ranks, known)
			}
		}
		markPairs(node, lost.Instance, status.Lost, fmt.Sprintf("%s/%s on node %s is lost: %s", lost.Instance, lost.Rank, lost.Node, lost.Why))
	}
	node.LostPairs = r.lostPairs(now, node)
}

// lostPairs returns status.Node.LostPairs. The other side's counts may begin later, so a pair would otherwise shrink with the loss.
func (r *Recorder) lostPairs(now time.Time, node *status.Node) (pairs []status.PairTraffic) {
	lostHere := map[string]bool{}
	for _, e := range node.Lost {
		if e.Node == r.node {
			lostHere[e.Instance] = true
		}
	}
	if len(lostHere) == 0 {
		return nil
	}
	listed := map[pairName]bool{}
	for _, p := range node.Pairs {
		listed[pairName{p.Prefill, p.Decode}] = true
	}
	for _, name := range r.pairNames() {
		if (lostHere[name.prefill] || lostHere[name.decode]) && !listed[name] {
			pairs = append(pairs, status.PairTraffic{Prefill: name.prefill, Decode: name.decode, Traffic: r.Traffic(now, name.prefill, name.decode)})
		}
	}
	return pairs
}

// ensurePair adds the pair of a local and a lost engine, unless the report has it.
func (r *Recorder) ensurePair(now time.Time, node *status.Node, local, lost status.Engine, ranks int, known []pairing.EngineStatus) {
	var own status.Count
	p := status.Pair{Prefill: local.Instance, Decode: lost.Instance, Links: []status.Link{}}
	if lost.Role == status.Prefill {
		p.Prefill, p.Decode = p.Decode, p.Prefill
	}
	if slices.ContainsFunc(node.Pairs, func(o status.Pair) bool { return o.Prefill == p.Prefill && o.Decode == p.Decode }) {
		return
	}
	for _, e := range known {
		if e.Engine.Instance == local.Instance && e.State == pairing.Enrolled {
			own.Have, own.Want = own.Have+1, own.Want+1
		}
	}
	p.PrefillEngines, p.DecodeEngines = own, status.Count{Want: ranks}
	if lost.Role == status.Prefill {
		p.PrefillEngines, p.DecodeEngines = p.DecodeEngines, p.PrefillEngines
	}
	p.Traffic = r.Traffic(now, p.Prefill, p.Decode)
	node.Pairs = append(node.Pairs, p)
}
