package cluster

// Engines summarizes the engines of a node, so that other nodes can tell whether they need a link to it.
type Engines struct {
	Prefill, Decode bool     // the node has an engine of this role
	Instances       []string // sorted
	More            bool     // some instances are not listed, for lack of space
}

// Announced reports a member's engines. It follows each Up of a member that has called Announce, and is
// repeated when the engines change.
type Announced struct {
	Member  Member
	Engines Engines
}

func (Announced) event() {}

// Announce publishes this node's engines. It includes Serve, and does not block.
func (g *Gossip) Announce(e Engines) { g.Serve(e.Instances) }
