package scale

import (
	"context"
	"fmt"
	"time"

	"kvferry/cluster"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/pairing"
)

var peerLost = messages.NewCause(messages.CauseKind_CAUSE_PEER_LOST, "the node is down", "gossip")

// host is the simulated computer of one node. Each restart of the node creates a new process on the same host.
type host struct {
	repeats           repeats
	name, ip, address string
	endpoints         []*messages.Endpoint
	instance          string
	role              messages.Role
	kv                *kv.Engine

	process *process // nil while the node is down
	cutOff  bool     // during a partition, true for the hosts on one side and false for the others
}

// process is one incarnation of a node, with its engine.
type process struct {
	sim     *simulation
	host    *host
	id      messages.Node
	started time.Time
	leaving bool

	gossip     *cluster.Gossip
	links      map[messages.Node]*link
	highest    uint64              // the highest generation that any link has connected
	handshakes map[*link]time.Time // since when Hello or HelloAck is sent, and the generation is not up

	directory      *pairing.Directory
	directoryAlarm alarm

	engine      *engine.Machine
	engineAlarm alarm
	rooms       map[messages.RoomID]*room
}

// start starts a node on a host and attaches its engine.
func (s *simulation) start(h *host) {
	id := messages.Node{Name: h.name, Incarnation: cluster.NewIncarnation()}
	p := &process{
		sim: s, host: h, id: id, started: s.now, links: map[messages.Node]*link{}, handshakes: map[*link]time.Time{}, rooms: map[messages.RoomID]*room{},
		directory: pairing.NewDirectory(pairing.DirectoryConfig{Self: id, SeeAll: true}),
	}
	p.directoryAlarm.tick = func() { p.toDirectory(pairing.Tick{}) }
	var err error
	h.repeats.forget()
	p.gossip, err = cluster.Start(context.Background(), cluster.Config{
		Name: id.Name, Incarnation: id.Incarnation, Address: h.address, Seeds: s.seeds(), Timing: cluster.Timing{PeerTimeout: peerTimeout},
		Transport: meteredTransport{s.net.Transport(h.ip, cluster.DefaultPort), &s.gossip, s.repeats},
	}, func(e cluster.Event) { s.post(func() { p.onGossip(e) }) })
	if err != nil {
		s.fail(err)
		return
	}
	h.process = p
	p.attach()
	prefill := h.role == messages.Role_ROLE_PREFILL
	p.gossip.Announce(cluster.Engines{Prefill: prefill, Decode: !prefill, Instances: []string{h.instance}})
}

func (p *process) running() bool { return p.host.process == p }

// crash ends the process without notice to other nodes.
func (p *process) crash() {
	p.host.process = nil
	p.sim.net.Crash(p.host.ip)
	p.sim.closing.Go(func() { _ = p.gossip.Close() }) // ignore the error: Crash has removed the transport
}

// leave ends the process in the order of Node.Close: first the links, then gossip.
func (p *process) leave() {
	p.leaving = true
	for _, l := range p.links {
		l.send(pairing.Leave{})
	}
	p.exitIfAlone()
}

func (p *process) exitIfAlone() {
	if len(p.links) > 0 {
		return
	}
	p.sim.closing.Go(func() {
		err := p.gossip.Leave(context.Background())
		p.sim.post(func() {
			p.sim.fail(err)
			p.crash()
		})
	})
}

func (p *process) onGossip(event cluster.Event) {
	if !p.running() || p.leaving {
		return
	}
	node := func(m cluster.Member) messages.Node { return messages.Node{Name: m.Name, Incarnation: m.Incarnation} }
	switch e := event.(type) {
	case cluster.Up:
		p.onUp(node(e.Member))
	case cluster.Announced:
		p.onListed(&pairing.NodeListed{
			Node: node(e.Member), Prefill: e.Engines.Prefill, Decode: e.Engines.Decode, Instances: e.Engines.Instances, More: e.Engines.More,
		})
	case cluster.Down:
		if l := p.links[node(e.Member)]; l != nil {
			l.member, l.ending = false, true
			l.step(pairing.GossipDown{Cause: peerLost})
		}
	}
}

func (p *process) onUp(peer messages.Node) {
	if p.links[peer] == nil {
		p.links[peer] = &link{p: p, peer: peer, host: p.sim.byName[peer.Name]}
		p.toDirectory(pairing.NodeFound{Node: peer})
	}
	p.links[peer].member = true
}

func (p *process) onListed(ev *pairing.NodeListed) {
	l := p.links[ev.Node]
	l.listed = ev
	if !l.ending {
		p.toDirectory(*ev)
	}
}

func (p *process) toLink(peer messages.Node, ev pairing.LinkEvent) {
	if l := p.links[peer]; l != nil {
		l.send(ev)
	}
}

// toDirectory stands in for the registry actor.
func (p *process) toDirectory(ev pairing.DirectoryEvent) {
	p.sim.soon(func() {
		if !p.running() {
			return
		}
		for _, effect := range p.directory.Step(p.sim.now, ev) {
			p.carryDirectory(effect)
		}
		p.directoryAlarm.set(&p.sim.loop, p.directory.Deadline())
	})
}

func (p *process) carryDirectory(effect pairing.DirectoryEffect) {
	switch e := effect.(type) {
	case pairing.SendTo:
		p.toLink(e.Node, pairing.Submit{Body: e.Body})
	case pairing.OpenLink:
		p.toLink(e.Node, pairing.Open{})
	case pairing.ProbeNode:
		p.toLink(e.Node, pairing.Probe{})
	case pairing.FenceNode:
		p.toLink(e.Node, pairing.FenceWanted{Generation: e.Generation, Reason: e.Reason, Kind: e.Kind})
	case pairing.Attached:
		p.toEngine(engine.Attached{})
	case pairing.PairUp:
		p.toEngine(&e)
	case pairing.PairWaiting:
		p.toEngine(&engine.PairWaiting{Prefill: e.Prefill, Decode: e.Decode})
	case pairing.PairDown:
		p.toEngine(&e)
	case pairing.EngineLost:
		p.toEngine(&e)
	case pairing.Seen:
		p.toEngine(&e)
	default:
		p.sim.fail(fmt.Errorf("directory of %s: unexpected effect %#v", p.id, effect))
	}
}

// deliver passes on a message that a link has accepted.
func (p *process) deliver(from messages.Node, body any) {
	switch b := body.(type) {
	case *messages.Room:
		p.toEngine(&engine.FromPeer{Node: from, Body: b})
	case *messages.Catalog:
		for _, description := range b.GetEngines() {
			p.sim.fetches[fetch{p.id, description}]++
		}
		p.toDirectory(pairing.CatalogReceived{From: from, Catalog: b})
	case *messages.CatalogAck:
		p.toDirectory(pairing.CatalogAcked{From: from, Ack: b})
	case *messages.Readiness:
		p.toDirectory(pairing.ReadinessReceived{From: from, Readiness: b})
	case *messages.ReadinessAck:
		p.toDirectory(pairing.ReadinessAcked{From: from, Ack: b})
	}
}
