package seeded_test

import (
	"log/slog"
	"strings"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/cluster"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/pairing"
	"kvferry/tests/nodes/seeded"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

// host runs the successive processes of one node.
type host struct {
	run     *run
	name    string
	ip      string
	starts  uint64
	process *process // nil: none
	slots   []*slot  // the engines that belong here
}

// process is one incarnation of a node: its actors, its NIC and its view of the cluster.
type process struct {
	*host
	member  cluster.Member
	view    cluster.View
	tree    *node.Tree
	env     *actors.Env
	system  *actor.ActorSystem
	joined  bool // whether it has joined gossip
	dead    bool
	alive   map[string]int                 // actors, by id
	ending  map[string]bool                // stopping actors, by id; no fault is injected into them
	regions map[rdma.RegionID]engineRegion // registered with its NIC
}

// idle holds actor systems of earlier runs for reuse, because creating one takes milliseconds.
var idle []*actor.ActorSystem

func takeSystem() *actor.ActorSystem {
	if last := len(idle) - 1; last >= 0 {
		s := idle[last]
		idle = idle[:last]
		s.ProcessRegistry.RemoteHandlers = nil
		return s
	}
	return actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
}

// start begins a process on the host.
func (h *host) start() {
	d := h.run
	h.starts++
	p := &process{host: h, system: takeSystem(), alive: map[string]int{}, ending: map[string]bool{}, regions: map[rdma.RegionID]engineRegion{}}
	h.process = p
	d.processes = append(d.processes, p)
	address := h.ip + ":7947"
	p.member = cluster.Member{
		Name: h.name, Incarnation: uint64(d.loop.Now().Unix())<<20 + h.starts, Address: address, Gossip: h.ip + ":7946",
		VersionMin: messages.ProtocolVersionMin, VersionMax: messages.ProtocolVersion,
	}
	p.view = cluster.NewView(p.member)
	attached := d.net.Attach(p.system, address)
	p.env = &actors.Env{
		System: p.system, Clock: d.loop, Lanes: d.loop, Pump: d.wire.Pump,
		Log: d.log.With(zap.String("node", h.name)),
		Base: append([]actor.PropsOption{
			actor.WithMailbox(seeded.NewMailbox), actor.WithReceiverMiddleware(p.watch),
		}, d.base...),
		GrantID: func() (id rdma.GrantID) {
			for i := range id {
				id[i] = byte(d.rng.Uint32())
			}
			return id
		},
	}
	tree, err := node.NewTree(node.TreeConfig{
		Env: p.env, Self: messages.Node{Name: p.member.Name, Incarnation: p.member.Incarnation}, Started: d.loop.Now(),
		Rooms:     transfer.Limits{WriteBytes: 4096, Linger: 10 * time.Second},
		Providers: []rdma.Provider{d.wire.Provider(h.name)}, PeerDown: attached.PeerDown, Doubt: p.probe, Nonce: d.rng.Uint64,
		OnDemand: d.idleAfter > 0, Links: pairing.Limits{IdleAfter: d.idleAfter},
	}, func(err error) {
		if err != nil {
			d.fail("%s does not start: %v", h.name, err)
		}
		p.join()
		for _, s := range h.slots {
			s.attach()
		}
	}, func(err error) {
		d.trace("%s: %v", h.name, err)
		p.crash()
	})
	if err != nil {
		d.fail("%s does not start: %v", h.name, err)
		return
	}
	p.tree = tree
	d.trace("%s starts as %x", h.name, p.member.Incarnation)
}

// join simulates joining gossip: the running nodes discover each other after random delays.
func (p *process) join() {
	p.joined = true
	for _, h := range p.run.hosts {
		if o := h.process; o != nil && o != p && o.joined {
			p.gossip(cluster.Alive{Member: o.member}, p.run.upTo(300*time.Millisecond))
			o.gossip(cluster.Alive{Member: p.member}, p.run.upTo(300*time.Millisecond))
		}
	}
}

// gossip delivers a membership change to the process after a delay.
func (p *process) gossip(c cluster.Change, after time.Duration) {
	p.run.pending++
	p.run.loop.AfterFunc(after, func() {
		p.run.pending--
		if p.dead {
			return
		}
		var events []cluster.Event
		p.view, events = p.view.Step(c)
		for _, e := range events {
			p.tree.Heard(e)
			if up, ok := e.(cluster.Up); ok {
				p.gossipEngines(up.Member)
			}
		}
		for _, m := range p.view.Claimants() {
			p.identify(m)
		}
	})
}

// gossipEngines announces the role and instance of a member's engines, if its host has any.
func (p *process) gossipEngines(m cluster.Member) {
	for _, s := range p.run.slots {
		if s.name == m.Name {
			prefill := s.role == messages.Role_ROLE_PREFILL
			p.tree.Heard(cluster.Announced{Member: m, Engines: cluster.Engines{Prefill: prefill, Decode: !prefill, Instances: []string{s.instance}}})
			return
		}
	}
}

// identify simulates gossip's check that a node is at the address it claims.
func (p *process) identify(m cluster.Member) {
	for _, o := range p.run.processes {
		if o.member == m && !o.dead && !p.run.partitioned[[2]*host{p.host, o.host}] {
			p.gossip(cluster.Answered{Name: m.Name, Incarnation: m.Incarnation}, time.Millisecond)
		}
	}
}

// probe simulates gossip's direct probe of a suspect node.
func (p *process) probe(n messages.Node) {
	p.run.loop.AfterFunc(300*time.Millisecond, func() {
		for _, o := range p.run.processes {
			if o.member.Name == n.Name && o.member.Incarnation == n.Incarnation && !p.dead && (o.dead || p.run.partitioned[[2]*host{p.host, o.host}]) {
				p.tree.Silent(o.member)
			}
		}
	})
}

// crash simulates a power failure and schedules a restart.
func (p *process) crash() {
	d := p.run
	if p.dead {
		return
	}
	d.trace("%s crashes", p.name)
	d.count("crashes")
	p.dead, p.host.process = true, nil
	d.net.Crash(p.ip)
	for _, o := range d.hosts {
		if o != p.host {
			d.wire.Cut(p.name, o.name)
		}
		if o.process != nil {
			o.process.gossip(cluster.Gone{Name: p.member.Name, Incarnation: p.member.Incarnation, Reason: cluster.Dead}, 1500*time.Millisecond+d.upTo(3*time.Second))
		}
	}
	p.tree.Stop() // the network is cut, so peers cannot notice
	for _, s := range p.slots {
		if s.engine != nil && s.engine.process == p {
			s.engine.end()
		}
	}
	d.loop.AfterFunc(d.upTo(10*time.Second), func() {
		for _, o := range d.hosts {
			if o != p.host && !d.partitioned[[2]*host{p.host, o}] {
				d.wire.Heal(p.name, o.name)
			}
		}
		p.host.start()
	})
}

// watch intercepts every actor message to record the history, count actors and inject faults.
func (p *process) watch(next actor.ReceiverFunc) actor.ReceiverFunc {
	return func(c actor.ReceiverContext, e *actor.MessageEnvelope) {
		d, id := p.run, c.Self().Id
		d.record(p, id, e.Message)
		p.note(id, e.Message)
		switch e.Message.(type) {
		case *actor.Started:
			p.alive[id]++
		case *actor.Stopping:
			p.ending[id] = true
		case *actor.Stopped:
			if p.alive[id]--; p.alive[id] == 0 {
				delete(p.alive, id)
			}
			delete(p.ending, id)
		default:
			if !p.dead && !p.ending[id] && d.dies(id) {
				d.trace("%s: %s fails at %T", p.name, id, e.Message)
				d.count("deaths of " + class(id))
				if d.rng.IntN(2) == 0 {
					next(c, e)
				}
				panic("injected fault")
			}
		}
		if d.lose == nil || !d.lose(e.Message) {
			next(c, e)
		}
	}
}

// class returns the kind of actor that an ID names. Failures are injected per class.
func class(id string) string {
	parts := strings.Split(id, "/")
	switch {
	case len(parts) == 4:
		return "room"
	case len(parts) == 3:
		return parts[1]
	}
	return "top"
}
