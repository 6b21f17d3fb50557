package node

import (
	"context"
	"os"
	"slices"
	"time"

	"kvferry/actors"
	decide "kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/pairing"
)

// listenEngines opens the engine socket if Config.EngineSocket is set.
func (n *Node) listenEngines() error {
	if n.config.EngineSocket == "" {
		return nil
	}
	s, err := socket.Listen(n.config.EngineSocket, n.config.socketGroup, host{n}, n.env.Log)
	if err != nil {
		return err
	}
	n.sockets.Store(s)
	return nil
}

// sharing notifies external engines of each peer process that can write to their memory. The engines
// need to know, because such a process can outlive this node.
type sharing struct{ n *Node }

func (s sharing) Share(peer string, process *os.File) error {
	if s := s.n.sockets.Load(); s != nil {
		return s.Share(peer, process)
	}
	return nil
}

// host implements socket.Host. It attaches external engines, which run in other processes.
type host struct{ n *Node }

func init() { socket.HostOf = func(n any) socket.Host { return host{n.(*Node)} } }

// Node returns the node's name and incarnation.
func (h host) Node() messages.Node { return h.n.self }

// Gossip returns the node's advertised gossip address.
func (h host) Gossip() string { return h.n.GossipAddress() }

// Attach attaches an external engine. Such an engine allocates its own pages.
func (h host) Attach(ctx context.Context, a *socket.Attachment, notify func(decide.Notice)) (socket.Engine, error) {
	select {
	case <-h.n.joined: // the socket opens first
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if err := a.CheckSums(&h.n.env.Paths); err != nil {
		return nil, err
	}
	layout := *a.Layout
	facts := make([]kv.Fact, len(a.Facts))
	for i, f := range a.Facts {
		facts[i] = kv.Fact(f)
	}
	layout.Model.Facts = decide.Facts(facts, a.ValueBytes, a.Hashes)
	limits := h.n.limits.Load()
	config := EngineConfig{Instance: a.Instance, Rank: a.Rank, Layout: &layout, Memory: a.Memory, Limits: limits.socket}
	e, err := h.n.spawnAndAttach(ctx, config, a.Role, attachment{
		own: &actors.Own{
			Naming: decide.Naming{
				ValueBytes: a.ValueBytes, ValuesVary: decide.ValuesVary(facts), Hashes: a.Hashes, Offers: a.Offers,
				Layers: layers(&layout, a.Rank), Held: a.Held, Contacts: h.n.contacts,
			},
			Addresses: a.Addresses, Software: a.Software, Tell: notify, SlotBytes: a.SlotBytes, Unexported: a.Unexported,
			Unsummed: a.Unsummed, HostMemory: a.HostMemory, Links: a.Links, HostOutbox: a.HostOutbox,
			Moved: func(why string) { a.Moved = why },
		},
		external: true, bothRoles: a.BothRoles,
	})
	if err != nil {
		return nil, err
	}
	go h.watch(e, limits, notify)
	go h.reopen(e, slices.Clone(a.Awaited))
	return &attached{e}, nil
}

// reopen opens links for an engine that has outlived its previous node. awaited lists the peers that may
// still write to the pages of that node's rooms. A new shared memory session with a peer proves that those
// writes have ended, so that the engine can reuse the pages; see socket.Server.Share. reopen keeps opening
// the link to each peer until this node has had such a session with it. The peer may have no engines left,
// and then nothing else would open its link.
func (h host) reopen(e *engine, awaited []string) {
	n := h.n
	for pause := n.config.Links.ResendMin; len(awaited) > 0; pause = min(2*pause, n.config.Links.ReprobeEvery) {
		if s, g := n.sockets.Load(), n.gossip.Load(); s != nil && g != nil {
			awaited = slices.DeleteFunc(awaited, s.HasShared)
			for _, m := range g.Members() {
				if peer := nodeOf(m); peer != n.self && slices.Contains(awaited, peer.String()) {
					n.env.System.Root.Send(n.peer(peer), &pairing.OpenLink{Node: peer})
				}
			}
		}
		select {
		case <-time.After(pause):
		case <-e.gone:
			return
		case <-n.done:
			return
		}
	}
}

// watch passes reloaded limits to an engine's actor, and notifies the engine when the actor is gone.
func (h host) watch(e *engine, limits *liveLimits, notify func(decide.Notice)) {
	for {
		select {
		case <-limits.replaced:
			limits = h.n.limits.Load()
			e.send(&decide.StallLimits{After: limits.socket.StallAfter, Share: limits.socket.StalledShare, Silence: limits.socket.SilenceTimeout})
		case <-e.gone:
			// Broken ends the engine's socket connection. If Detach stopped the actor, that connection
			// has already ended, so Broken has no effect.
			notify(decide.Broken{Why: "the node has detached the engine: see the node's log for the reason"})
			return
		case <-h.n.done:
			return
		}
	}
}

// layers returns the rank's highest layer index plus one.
func layers(layout *kv.Instance, rank kv.Rank) (n int) {
	for i := range layout.Engines {
		for k := range layout.Engines[i].Shards {
			for _, l := range layout.Engines[i].Shards[k].Layers {
				if layout.Engines[i].Rank == rank {
					n = max(n, l.Layer+1)
				}
			}
		}
	}
	return n
}

// attached implements socket.Engine.
type attached struct{ *engine }

// Send forwards a call to the engine's actor, except those that are for the transport and for gossip.
func (a *attached) Send(call decide.Call) {
	switch call := call.(type) {
	case decide.Done:
		call.Engine = a.id
		a.node.env.System.Root.Send(a.node.transport, call)
	case decide.Mapped:
		call.Engine = a.id
		a.node.env.System.Root.Send(a.node.transport, call)
	case decide.Reach:
		go a.node.reach(a.engine, call)
	default:
		a.send(call)
	}
}

// Detach stops the engine without blocking. It calls quiet once the engine's memory is safe to
// unmap.
func (a *attached) Detach(_ string, quiet func()) {
	a.node.env.System.Root.Send(a.node.engines, &actors.StopEngine{Engine: a.id, Done: func(int) {}})
	go func() {
		<-a.quiet
		quiet()
	}()
}
