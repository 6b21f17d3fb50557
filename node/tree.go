package node

import (
	"fmt"
	"syscall"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/actors"
	"kvferry/actors/decode"
	"kvferry/actors/peers"
	"kvferry/actors/prefill"
	"kvferry/actors/registry"
	"kvferry/actors/transport"
	"kvferry/cluster"
	decide "kvferry/internal/engine"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

// Tree is the actors of one node without its gossip and its remoting, for who has both
// already: a simulation, above all. None of its methods blocks, so one goroutine can run
// all of several nodes. What a program says to an engine is in package actors (OpenSend).
type Tree struct{ tree }

// TreeConfig is what the actors of a node are made with.
type TreeConfig struct {
	Env     *actors.Env
	Self    messages.Node
	Started time.Time // of this process life
	Cluster string
	Rooms   transfer.Limits
	Links   pairing.Limits

	// Providers carry the data, the best first. The actors take them over, unless an
	// error is returned.
	Providers []rdma.Provider

	// PeerDown tells remoting that a node is gone; nil: nobody is told. Doubt has gossip
	// ask a node; if that does not answer either, Silent follows.
	PeerDown func(address string)
	Doubt    func(messages.Node)

	// Unreached is told of a node that does not answer at the address of its actors, and with an
	// endpoint, that this node connects to that in vain. nil: nobody is told.
	Unreached func(node messages.Node, endpoint *messages.Endpoint, why string)

	// Nonce draws what names a generation. nil: from the system's source of chance.
	Nonce func() uint64
}

// NewTree spawns the actors. started is called once, when they are there or cannot be;
// failed at most once, after it, when one of those died that a node cannot lose.
func NewTree(c TreeConfig, started, failed func(error)) (*Tree, error) {
	t := &Tree{}
	return t, t.spawn(c, started, failed)
}

// Heard takes what gossip tells.
func (t *Tree) Heard(e cluster.Event) { t.heard(e) }

// Silent takes that a node which Doubt was asked about did not answer.
func (t *Tree) Silent(m cluster.Member) { t.silent(m) }

// Attach attaches an engine. spawned has its actor; attached tells when it is in its
// roster, or why it is not; gone, that its actor is gone.
func (t *Tree) Attach(id messages.Engine, role messages.Role, c EngineConfig, spawned func(*actor.PID, error), attached func(error), gone func()) error {
	props := prefill.New
	if role == messages.Role_ROLE_DECODE {
		props = decode.New
	}
	m, err := t.spawnEngine(id, c, props, nil, attached)
	if err != nil {
		return err
	}
	m.Reply, m.Gone = spawned, gone
	t.env.System.Root.Send(t.engines, m)
	return nil
}

// Stop stops the actors, which fences all that they had in flight.
func (t *Tree) Stop() { t.env.System.Root.Stop(t.root) }

// tree is the actors of a node, and what is told to them from outside.
type tree struct {
	config    TreeConfig
	self      messages.Node
	env       *actors.Env
	root      *actor.PID // nil: never spawned
	engines   *actor.PID
	registry  *actor.PID
	peers     *actor.PID
	transport *actor.PID
	stopped   chan struct{} // closed when the last actor has stopped, and with it the providers
}

func (t *tree) spawn(c TreeConfig, started, failed func(error)) error {
	t.config, t.self, t.env, t.stopped = c, c.Self, c.Env, make(chan struct{})
	names, address := c.Env.Names, c.Env.System.Address()
	t.transport = actors.PID(address, names.Transport())
	t.registry = actors.PID(address, names.Registry())
	t.peers = actors.PID(address, names.Peers())
	t.engines = actors.PID(address, names.Engines())
	transportProps, err := transport.New(c.Env, c.Self, c.Providers)
	if err != nil {
		return err
	}
	peerProps, err := peers.New(peers.Config{
		Env: c.Env, Self: c.Self, Cluster: c.Cluster, Endpoints: endpoints(c.Providers), Limits: c.Links, Started: c.Started,
		Registry: t.registry, Engines: t.engines, Transport: t.transport, Doubt: c.Doubt, Unreached: c.Unreached, Nonce: c.Nonce,
	})
	if err != nil {
		return err
	}
	registryProps := registry.New(registry.Config{
		Env: c.Env, Self: c.Self, Limits: c.Links, Started: c.Started, Engines: t.engines, Peer: t.peer,
	})
	root, err := c.Env.System.Root.SpawnNamed(newRoot(c.Env, []child{
		{actors.TransportName, transportProps},
		{actors.RegistryName, registryProps},
		{actors.PeersName, peerProps},
		{actors.EnginesName, actors.NewEngines(c.Env, c.Self, t.transport, t.registry, t.peer)},
	}, started, failed, func() { close(t.stopped) }), names.Root())
	if err != nil {
		return fmt.Errorf("spawn %s: %w", names.Root(), err) // root may be another node's
	}
	t.root = root
	return nil
}

// spawnEngine is the message that spawns an engine's actor, but for who is told.
func (t *tree) spawnEngine(id messages.Engine, c EngineConfig, props func(actors.EngineConfig) (*actor.Props, error), o *outside, attached func(error)) (*actors.SpawnEngine, error) {
	config := actors.EngineConfig{
		Env: t.env, Self: id, Node: t.self, Layout: c.Layout, Memory: c.Memory, Limits: c.Limits, Rooms: t.config.Rooms,
		Registry: t.registry, Transport: t.transport, Peer: t.peer, Attached: attached,
	}
	regions, err := locate(c.Memory)
	if err != nil {
		return nil, err
	}
	m := &actors.SpawnEngine{Engine: id, Memory: decide.MemoryOf(id, o != nil, c.Layout, regions)}
	if o != nil {
		config.Own, m.Quiet = &o.own, o.quiet
	}
	m.Props, err = props(config)
	return m, err
}

// locate returns the file behind each region, so that two mappings of the same bytes compare equal.
func locate(memory []*rdma.Memory) ([]decide.Region, error) {
	regions := make([]decide.Region, len(memory))
	for i, m := range memory {
		info, err := m.File().Stat()
		if err != nil {
			return nil, fmt.Errorf("memory[%d]: %w", i, err)
		}
		file := info.Sys().(*syscall.Stat_t)
		regions[i] = decide.Region{Device: file.Dev, Inode: file.Ino}
		if d := m.Device(); d != nil {
			regions[i].Offset = d.Offset
		}
	}
	return regions, nil
}

// heard passes on what gossip tells. It does not block.
func (t *tree) heard(e cluster.Event) {
	switch e := e.(type) {
	case cluster.Up:
		t.env.System.Root.Send(t.peers, &actors.NodeUp{Node: nodeOf(e.Member), Address: e.Member.Address})
	case cluster.Unreached:
		t.env.System.Root.Send(t.registry, &registry.Unreached{Node: nodeOf(e.Member), Instances: e.Instances, Why: e.Why, Over: e.Over})
	case cluster.Down:
		node := nodeOf(e.Member)
		// Remoting itself would take seconds to notice, or for ever. What replaced the
		// node at its address is not cut off.
		if t.config.PeerDown != nil && e.Reason != cluster.Replaced {
			t.config.PeerDown(e.Member.Address)
		}
		t.env.System.Root.Send(t.peers, &actors.NodeDown{Node: node, Cause: &messages.Cause{
			Kind: messages.CauseKind_CAUSE_PEER_LOST, Text: fmt.Sprintf("node %s: %s", node, e.Reason), Origin: t.self.String(),
		}})
	}
}

// silent tells that a node answers neither us nor gossip.
func (t *tree) silent(m cluster.Member) {
	if t.config.PeerDown != nil { // a connection that hangs would hold up what is said next
		t.config.PeerDown(m.Address)
	}
	node := nodeOf(m)
	t.env.System.Root.Send(t.peers, &actors.NodeSilent{Node: node, Cause: &messages.Cause{
		Kind: messages.CauseKind_CAUSE_PEER_LOST, Text: fmt.Sprintf("node %s: silent: neither its actors nor its gossip answer", node), Origin: t.self.String(),
	}})
}

func nodeOf(m cluster.Member) messages.Node {
	return messages.Node{Name: m.Name, Incarnation: m.Incarnation}
}

// peer is the actor that talks to a node.
func (t *tree) peer(node messages.Node) *actor.PID {
	return actors.PID(t.env.System.Address(), t.env.Names.Peer(peers.Name(node)))
}
