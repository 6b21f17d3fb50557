package observe

import (
	"fmt"
	"slices"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/engine"
	"kvferry/internal/servername"
	"kvferry/messages"
	"kvferry/pairing"
)

// silentAfter is how long an engine's process may give no sign of life. It gives one every second.
const silentAfter = 10 * time.Second

// AddSilent marks the local engines whose process is silent, and their pairs. An engine on another node marks its pairs only
// once its silence fails rooms.
func AddSilent(now time.Time, node *status.Node, local []*engine.Inspection, known []pairing.EngineStatus) {
	for _, in := range local {
		if e := enrolled(node, in.Engine); e != nil && !in.Heard.IsZero() && now.Sub(in.Heard) >= silentAfter {
			e.State, e.SilentSince = status.Silent, in.Heard
			e.Why = fmt.Sprintf("its process has given no sign of life for at least %v", now.Sub(in.Heard).Truncate(silentAfter))
			markPairs(node, e.Instance, status.Silent, fmt.Sprintf("%s/%s on node %s is silent: %s", e.Instance, e.Rank, e.Node, e.Why))
		}
	}
	for _, e := range known {
		if e.Silent && !e.Local {
			markPairs(node, e.Engine.Instance, status.Silent, fmt.Sprintf("%s/%s on node %s is silent", e.Engine.Instance, e.Engine.ShortRank(), e.Node.Name))
		}
	}
}

// enrolled returns the status of a local engine that holds its rank, or nil.
func enrolled(node *status.Node, id messages.Engine) *status.Engine {
	for i, e := range node.Engines {
		if e.Instance == id.Instance && e.Rank == id.ShortRank() && e.State == pairing.Enrolled.String() {
			return &node.Engines[i]
		}
	}
	return nil
}

// JoinRoles removes the pairs that the two roles of one server would form. engines lists those that have both roles.
func JoinRoles(node *status.Node, engines []messages.Engine) {
	both := map[string][]string{} // instances, by role
	for _, id := range engines {
		if e := enrolled(node, id); e != nil && !slices.Contains(both[e.Role], e.Instance) {
			both[e.Role] = append(both[e.Role], e.Instance)
		}
	}
	prefills, decodes := both[status.Prefill], both[status.Decode]
	if !isOneServer(prefills, decodes) {
		return // two servers must not share a node, and their pairs say so
	}
	node.Pairs = slices.DeleteFunc(node.Pairs, func(p status.Pair) bool {
		return slices.Contains(prefills, p.Prefill) && slices.Contains(decodes, p.Decode)
	})
	slices.Sort(prefills)
	slices.Sort(decodes)
	for i := range node.Engines {
		e := &node.Engines[i]
		if at := slices.Index(prefills, e.Instance); at >= 0 {
			e.SameServer = decodes[min(at, len(decodes)-1)] // a rank attaches as prefill first
		} else if at := slices.Index(decodes, e.Instance); at >= 0 {
			e.SameServer = prefills[at]
		}
	}
}

// isOneServer reports whether instances that have both roles are the data-parallel ranks of one server. Only prefill's
// names tell that, because a hash replaces the end of a decode name that is too long.
func isOneServer(prefills, decodes []string) bool {
	if len(decodes) == 0 || len(decodes) > len(prefills) {
		return false
	}
	server := servername.Of(prefills[0])
	return !slices.ContainsFunc(prefills, func(instance string) bool { return servername.Of(instance) != server })
}

// markPairs gives a state to the pairs of an instance. A mismatch stays, because it would outlast the state.
// The first reason is one for the state that the pair then has.
func markPairs(node *status.Node, instance, state, why string) {
	for i := range node.Pairs {
		if p := &node.Pairs[i]; p.Prefill == instance || p.Decode == instance {
			at := len(p.Why)
			if p.State != state && (state == status.Lost || p.State != pairing.Mismatched.String()) {
				p.State, at = state, 0
			}
			p.Ready, p.Why = false, slices.Insert(p.Why, at, why)
		}
	}
}
