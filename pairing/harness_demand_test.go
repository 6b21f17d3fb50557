package pairing

import (
	"slices"
	"time"

	"kvferry/messages"
)

// announce models gossip: it passes a node's engines to every node that knows the node.
func (n *node) announce(ev DirectoryEvent) {
	switch ev := ev.(type) {
	case Attach:
		n.engines = append(n.engines, ev.Description)
	case Detach:
		n.engines = slices.DeleteFunc(n.engines, func(e *messages.EngineDescription) bool { return e.GetEngine().Engine() == ev.Engine })
	default:
		return
	}
	for _, name := range n.w.order {
		n.w.nodes[name].list(n.id)
	}
}

// list passes a peer's engines to the Directory of a node with on-demand links.
func (n *node) list(peer messages.Node) {
	if !n.onDemand {
		return
	}
	n.w.after(0, func() {
		p := n.w.nodes[peer.Name]
		if n.links[peer] == nil || n.links[peer].phase == ended || p.id != peer || !p.onDemand {
			return
		}
		ev := NodeListed{Node: peer}
		for _, e := range p.engines {
			ev.Prefill = ev.Prefill || e.GetRole() == messages.Role_ROLE_PREFILL
			ev.Decode = ev.Decode || e.GetRole() == messages.Role_ROLE_DECODE
			ev.Instances = append(ev.Instances, e.GetEngine().GetInstance())
		}
		n.stepDirectory(ev)
	})
}

// forgetLink replaces a Link, as after a crash of its actor.
func (n *node) forgetLink(peer messages.Node, first uint64) {
	delete(n.up, peer)
	if n.onDemand {
		n.post(LinkLost{Node: peer, Cause: &messages.Cause{Text: "the link ended"}})
	} else {
		n.stepDirectory(LinkDown{Node: peer})
	}
	n.open(peer, n.peerAddress[peer], first)
}

// demandCommand runs the commands for on-demand links.
func (w *harness) demandCommand(f []string) (bool, error) {
	switch f[0] {
	case "on-demand": // on or off, for the nodes that start later
		w.onDemand = f[1] == "on"
	case "idle-after": // duration
		var err error
		w.limits.IdleAfter, err = time.ParseDuration(f[1])
		return true, err
	case "use": // at, peer
		w.nodes[f[1]].step(w.nodes[f[2]].id, Use{})
	default:
		return false, nil
	}
	return true, nil
}
