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
	"kvferry/tests/seeded"
	"kvferry/transfer"
	"kvferry/transport/rdma"
)

// host is a place for one node of a seeded day: one process after another.
type host struct {
	day     *day
	name    string
	ip      string
	lives   uint64
	process *process // nil: none
	seats   []*seat  // the engines that belong here
}

// process is one life of a node: its actors, its card, and its view of the others.
type process struct {
	*host
	member  cluster.Member
	view    cluster.View
	tree    *node.Tree
	env     *actors.Env
	system  *actor.ActorSystem
	joined  bool // gossip
	dead    bool
	alive   map[string]int         // actors, by id
	ending  map[string]bool        // of these, by id: an actor that stops must not fail
	regions map[rdma.RegionID]spot // of its card
}

// idle is actor systems that days before have left: to make one takes milliseconds.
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
	d := h.day
	h.lives++
	p := &process{host: h, system: takeSystem(), alive: map[string]int{}, ending: map[string]bool{}, regions: map[rdma.RegionID]spot{}}
	h.process = p
	d.processes = append(d.processes, p)
	address := h.ip + ":7947"
	p.member = cluster.Member{
		Name: h.name, Incarnation: uint64(d.loop.Now().Unix())<<20 + h.lives, Address: address, Gossip: h.ip + ":7946",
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
		Providers: []rdma.Provider{d.wire.Provider(h.name)}, PeerDown: attached.PeerDown, Doubt: p.doubt, Nonce: d.rng.Uint64,
		OnDemand: d.idleAfter > 0, Links: pairing.Limits{IdleAfter: d.idleAfter},
	}, func(err error) {
		if err != nil {
			d.fail("%s does not start: %v", h.name, err)
		}
		p.join()
		for _, s := range h.seats {
			s.attach()
		}
	}, func(err error) {
		d.tell("%s: %v", h.name, err)
		p.crash()
	})
	if err != nil {
		d.fail("%s does not start: %v", h.name, err)
		return
	}
	p.tree = tree
	d.tell("%s starts as %x", h.name, p.member.Incarnation)
}

// join begins gossip: those who are there hear of each other, sooner or later.
func (p *process) join() {
	p.joined = true
	for _, h := range p.day.hosts {
		if o := h.process; o != nil && o != p && o.joined {
			p.hear(cluster.Alive{Member: o.member}, p.day.upTo(300*time.Millisecond))
			o.hear(cluster.Alive{Member: p.member}, p.day.upTo(300*time.Millisecond))
		}
	}
}

// hear has gossip tell the process something after a while.
func (p *process) hear(c cluster.Change, after time.Duration) {
	p.day.troubles++
	p.day.loop.AfterFunc(after, func() {
		p.day.troubles--
		if p.dead {
			return
		}
		var events []cluster.Event
		p.view, events = p.view.Step(c)
		for _, e := range events {
			p.tree.Heard(e)
			if up, ok := e.(cluster.Up); ok {
				p.hearEngines(up.Member)
			}
		}
		for _, m := range p.view.Claimants() {
			p.identify(m)
		}
	})
}

// hearEngines passes on the role and the instance of a member's engines, if its host has any.
func (p *process) hearEngines(m cluster.Member) {
	for _, s := range p.day.seats {
		if s.name == m.Name {
			prefill := s.role == messages.Role_ROLE_PREFILL
			p.tree.Heard(cluster.Announced{Member: m, Engines: cluster.Engines{Prefill: prefill, Decode: !prefill, Instances: []string{s.instance}}})
			return
		}
	}
}

// identify is gossip asking a node whether it is at the address that it claims.
func (p *process) identify(m cluster.Member) {
	for _, o := range p.day.processes {
		if o.member == m && !o.dead && !p.day.apart[[2]*host{p.host, o.host}] {
			p.hear(cluster.Answered{Name: m.Name, Incarnation: m.Incarnation}, time.Millisecond)
		}
	}
}

// doubt is gossip asking one node, now.
func (p *process) doubt(n messages.Node) {
	p.day.loop.AfterFunc(300*time.Millisecond, func() {
		for _, o := range p.day.processes {
			if o.member.Name == n.Name && o.member.Incarnation == n.Incarnation && !p.dead && (o.dead || p.day.apart[[2]*host{p.host, o.host}]) {
				p.tree.Silent(o.member)
			}
		}
	})
}

// crash ends the process as a power cut does, and begins another one later.
func (p *process) crash() {
	d := p.day
	if p.dead {
		return
	}
	d.tell("%s crashes", p.name)
	d.count("crashes")
	p.dead, p.host.process = true, nil
	d.net.Crash(p.ip)
	for _, o := range d.hosts {
		if o != p.host {
			d.wire.Cut(p.name, o.name)
		}
		if o.process != nil {
			o.process.hear(cluster.Gone{Name: p.member.Name, Incarnation: p.member.Incarnation, Reason: cluster.Dead}, 1500*time.Millisecond+d.upTo(3*time.Second))
		}
	}
	p.tree.Stop() // nobody hears what its actors say
	for _, s := range p.seats {
		if s.engine != nil && s.engine.process == p {
			s.engine.end()
		}
	}
	d.loop.AfterFunc(d.upTo(10*time.Second), func() {
		for _, o := range d.hosts {
			if o != p.host && !d.apart[[2]*host{p.host, o}] {
				d.wire.Heal(p.name, o.name)
			}
		}
		p.host.start()
	})
}

// watch sees every message of every actor: it writes the history, counts the actors, and
// lets one fail where the day says so.
func (p *process) watch(next actor.ReceiverFunc) actor.ReceiverFunc {
	return func(c actor.ReceiverContext, e *actor.MessageEnvelope) {
		d, id := p.day, c.Self().Id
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
				d.tell("%s: %s fails at %T", p.name, id, e.Message)
				d.count("deaths of " + class(id))
				if d.rng.IntN(2) == 0 {
					next(c, e)
				}
				panic("planted")
			}
		}
		if d.lose == nil || !d.lose(e.Message) {
			next(c, e)
		}
	}
}

// class is what kind of actor an id is of: those of a class fail alike.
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
