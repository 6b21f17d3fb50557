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

// apart names a prefill and a decode instance.
type apart struct{ prefill, decode string }

// partners returns every pair in which one instance is local and the other is only on unreachable nodes.
// Each value says why the node is unreachable.
func partners(engines []pairing.EngineStatus, nodes map[messages.Node]*Unreached) map[apart]string {
	known := map[string]bool{}
	for _, e := range engines {
		known[e.Engine.Instance] = true
	}
	pairs := map[apart]string{}
	for _, node := range slices.SortedFunc(maps.Keys(nodes), messages.Node.Compare) {
		for _, instance := range nodes[node].Instances {
			if known[instance] {
				continue
			}
			for _, e := range engines {
				switch {
				case !e.Local:
				case e.Role == messages.Role_ROLE_DECODE:
					pairs[apart{instance, e.Engine.Instance}] = nodes[node].Why
				default:
					pairs[apart{e.Engine.Instance, instance}] = nodes[node].Why
				}
			}
		}
	}
	return pairs
}

func (a *Actor) onUnreached(c actor.Context, m *Unreached) {
	if a.unreached[m.Node] = m; m.Over {
		delete(a.unreached, m.Node)
	}
	a.endApart(c)
	a.tellApart(c)
}

// endApart withdraws the reports for pairs that are reachable again. It must run before the directory's
// effects, which may report the same pair as unfit for another reason.
func (a *Actor) endApart(c actor.Context) {
	if len(a.apart) == 0 {
		return
	}
	now := partners(a.directory.Engines(), a.unreached)
	for pair := range a.apart { // iteration order does not matter
		if now[pair] == "" {
			delete(a.apart, pair)
			c.Send(a.config.Engines, &actors.PairUnfit{Prefill: pair.prefill, Decode: pair.decode})
		}
	}
}

// tellApart reports newly unreachable pairs to the engines.
func (a *Actor) tellApart(c actor.Context) {
	if len(a.unreached) == 0 {
		return
	}
	for pair, why := range partners(a.directory.Engines(), a.unreached) {
		if a.apart[pair] == "" {
			a.apart[pair] = why
			a.sayApart(c, pair, why)
		}
	}
}

// tellApartAgain repeats the reports about an instance, for an engine that has just joined it.
func (a *Actor) tellApartAgain(c actor.Context, instance string) {
	for pair, why := range a.apart { // iteration order does not matter
		if pair.prefill == instance || pair.decode == instance {
			a.sayApart(c, pair, why)
		}
	}
}

func (a *Actor) sayApart(c actor.Context, pair apart, why string) {
	c.Send(a.config.Engines, &actors.PairUnfit{Prefill: pair.prefill, Decode: pair.decode, Cause: messages.NewCause(
		messages.CauseKind_CAUSE_NOT_PAIRED, fmt.Sprintf("%s and %s do not work together: %s", pair.prefill, pair.decode, why), a.config.Self.String())})
}
