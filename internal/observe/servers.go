package observe

import (
	"fmt"
	"slices"
	"time"

	"kvferry/internal/observe/status"
	"kvferry/messages"
	"kvferry/pairing"
)

// silentAfter is how long an engine's process may give no sign of life. It gives one every second, but needs Python's lock for that.
const silentAfter = 10 * time.Second

// Process is what a node knows of the process of a local engine.
type Process struct {
	Engine    messages.Engine
	BothRoles bool
	Heard     time.Time // its latest sign of life; zero if it gives none
}

// AddProcesses marks the engines whose process is silent, and their pairs. It also removes the pair that the two roles of
// one server would form.
func AddProcesses(now time.Time, node *status.Node, processes []Process) {
	both := map[string][]string{} // instances, by role
	for _, p := range processes {
		i := slices.IndexFunc(node.Engines, func(e status.Engine) bool {
			return e.Instance == p.Engine.Instance && e.Rank == p.Engine.ShortRank() && e.State == pairing.Enrolled.String()
		})
		if i < 0 {
			continue
		}
		e := &node.Engines[i]
		if p.BothRoles && !slices.Contains(both[e.Role], e.Instance) {
			both[e.Role] = append(both[e.Role], e.Instance)
		}
		if !p.Heard.IsZero() && now.Sub(p.Heard) >= silentAfter {
			e.State, e.Why = status.Silent, "its process has given no sign of life since "+p.Heard.Format(time.TimeOnly+" MST")
			markPairs(node, e.Instance, status.Silent, fmt.Sprintf("%s/%s on node %s is silent: %s", e.Instance, e.Rank, e.Node, e.Why))
		}
	}
	// More instances than that are two servers, which must not share a node. Their pairs say so.
	if len(both[status.Prefill]) != 1 || len(both[status.Decode]) != 1 {
		return
	}
	prefill, decode := both[status.Prefill][0], both[status.Decode][0]
	node.Pairs = slices.DeleteFunc(node.Pairs, func(p status.Pair) bool { return p.Prefill == prefill && p.Decode == decode })
	for i := range node.Engines {
		if e := &node.Engines[i]; e.Instance == prefill {
			e.SameServer = decode
		} else if e.Instance == decode {
			e.SameServer = prefill
		}
	}
}

// AddSilent marks the pairs of the engines on other nodes whose silence fails rooms.
func AddSilent(node *status.Node, known []pairing.EngineStatus) {
	for _, e := range known {
		if e.Silent && !e.Local {
			markPairs(node, e.Engine.Instance, status.Silent, fmt.Sprintf("%s/%s on node %s is silent", e.Engine.Instance, e.Engine.ShortRank(), e.Node.Name))
		}
	}
}

// markPairs gives a state to the pairs of an instance. A mismatch stays, because it would outlast the state.
func markPairs(node *status.Node, instance, state, why string) {
	for i := range node.Pairs {
		if p := &node.Pairs[i]; p.Prefill == instance || p.Decode == instance {
			if p.Ready, p.Why = false, append(p.Why, why); state == status.Lost || p.State != pairing.Mismatched.String() {
				p.State = state
			}
		}
	}
}
