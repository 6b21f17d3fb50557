package registry

import (
	"fmt"
	"maps"
	"slices"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/messages"
	"kvferry/pairing"
)

// Unreached reports a cluster member that this host has no route to. Over withdraws the report.
type Unreached struct {
	Node      messages.Node
	Instances []string // instances that have engines on the node
	Why       string
	Over      bool
}

// pairKey names a prefill and a decode instance.
type pairKey struct{ prefill, decode string }

// unreachablePairs returns every pair in which one instance is local and the other is only on unreachable
// nodes. Each value is the reason why the node is unreachable.
func unreachablePairs(engines []pairing.EngineStatus, nodes map[messages.Node]*Unreached) map[pairKey]string {
	known := map[string]bool{}
	for _, e := range engines {
		known[e.Engine.Instance] = true
	}
	pairs := map[pairKey]string{}
	for _, node := range slices.SortedFunc(maps.Keys(nodes), messages.Node.Compare) {
		for _, instance := range nodes[node].Instances {
			if known[instance] {
				continue
			}
			for _, e := range engines {
				switch {
				case !e.Local:
				case e.Role == messages.Role_ROLE_DECODE:
					pairs[pairKey{instance, e.Engine.Instance}] = nodes[node].Why
				default:
					pairs[pairKey{e.Engine.Instance, instance}] = nodes[node].Why
				}
			}
		}
	}
	return pairs
}

func (a *Actor) onUnreached(c actor.Context, m *Unreached) {
	a.unreached[m.Node] = m
	if m.Over {
		delete(a.unreached, m.Node)
	}
	a.withdrawUnreachable(c)
	a.reportUnreachable(c)
}

// withdrawUnreachable withdraws the reports for pairs that are reachable again. It must run before the directory's
// effects, which may report the same pair as unfit for another reason.
func (a *Actor) withdrawUnreachable(c actor.Context) {
	if len(a.reported) == 0 {
		return
	}
	now := unreachablePairs(a.directory.Engines(), a.unreached)
	for pair := range a.reported { // iteration order does not matter
		if now[pair] == "" {
			delete(a.reported, pair)
			c.Send(a.config.Engines, &actors.PairUnfit{Prefill: pair.prefill, Decode: pair.decode})
		}
	}
}

// reportUnreachable reports newly unreachable pairs to the engines.
func (a *Actor) reportUnreachable(c actor.Context) {
	if len(a.unreached) == 0 {
		return
	}
	for pair, why := range unreachablePairs(a.directory.Engines(), a.unreached) {
		if a.reported[pair] == "" {
			a.reported[pair] = why
			a.sendUnreachable(c, pair, why)
		}
	}
}

// repeatUnreachable repeats the reports about an instance, for an engine that has just joined it.
func (a *Actor) repeatUnreachable(c actor.Context, instance string) {
	for pair, why := range a.reported { // iteration order does not matter
		if pair.prefill == instance || pair.decode == instance {
			a.sendUnreachable(c, pair, why)
		}
	}
}

func (a *Actor) sendUnreachable(c actor.Context, pair pairKey, why string) {
	c.Send(a.config.Engines, &actors.PairUnfit{Prefill: pair.prefill, Decode: pair.decode, Cause: messages.NewCause(
		messages.CauseKind_CAUSE_NOT_PAIRED, fmt.Sprintf("%s and %s do not work together: %s", pair.prefill, pair.decode, why), a.config.Self.String())})
}
