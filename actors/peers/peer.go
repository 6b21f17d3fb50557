package peers

import (
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transport/rdma"
)

// peer is the link with one process life of a node. It holds one machine,
// pairing.Link, and carries its effects out.
type peer struct {
	// Fixed by newPeer.
	config   Config
	node     messages.Node
	address  string            // of its actors
	highest  uint64            // generation of the actors before
	unfenced []rdma.Generation // of the actor before, if that died

	// Owned by Receive.
	link   *pairing.Link
	timer  *actors.Timer
	target *actor.PID         // the peer actor for us, over there
	tried  []string           // providers of the generations since the last that came up
	landed time.Time          // when the engines were told last that writes land there
	deaf   int                // hellos and answers to hellos since the node last showed that it hears this one
	dials  *messages.Endpoint // that this side connects to; nil: the other side connects
	came   bool               // a generation was up: its endpoint is right
}

// landEvery is how often engines are told that writes land at a peer: a tenth of the time
// after which a room gives one up that stands still.
const landEvery = 500 * time.Millisecond

// triesSaid is after how many generations that did not come up people are told. Which
// provider failed, and why, is known at once where it dials, and not at the other side.
const triesSaid = 4

// deafSaid is after how many hellos, or answers to hellos, the address of a node's actors is doubted,
// and again after as many more. The first three take about a second, later ones 12 s at most.
const deafSaid = 3

func newPeer(c Config, node messages.Node, address string, highest uint64, unfenced []rdma.Generation) *actor.Props {
	return c.Env.Props(func() actor.Actor {
		return &peer{config: c, node: node, address: address, highest: highest, unfenced: unfenced}
	})
}

// nonce draws a number that nobody guesses.
func (c *Config) nonce() uint64 {
	if c.Nonce != nil {
		return c.Nonce()
	}
	var b [8]byte
	rand.Read(b[:]) // never fails: crypto/rand stops the program instead
	return binary.LittleEndian.Uint64(b[:])
}

// Receive is called by the actor system.
func (p *peer) Receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *actor.Started:
		p.onStarted(c)
	case *messages.Envelope:
		if m.GetFrom().Node() == p.node && m.GetHello() == nil { // it answers
			p.deaf = 0
		}
		p.step(c, pairing.EnvelopeReceived{Envelope: m})
	case *actors.ToPeer:
		p.step(c, pairing.Submit{Body: m.Body})
	case *actors.SessionUp:
		p.step(c, pairing.Connected{Generation: m.Generation})
	case *actors.SessionDown:
		p.step(c, pairing.Disconnected{Generation: m.Generation, Err: m.Err})
	case *actors.SessionFenced:
		p.step(c, pairing.Fenced{Generation: m.Generation, Open: m.Open})
	case *actors.DataMoved:
		p.onDataMoved(c, m)
	case *actors.FenceLink:
		p.step(c, pairing.FenceWanted{Generation: m.Generation, Reason: m.Reason})
	case *actors.ProbeNode:
		p.step(c, pairing.Probe{})
	case *actors.NodeDown:
		p.step(c, pairing.GossipDown{Cause: m.Cause})
	case *actors.NodeSilent:
		p.step(c, pairing.Silent{Cause: m.Cause})
	case *actors.LeavePeers:
		p.step(c, pairing.Leave{Reason: m.Reason})
	case *actors.Tick:
		if m.Live() {
			p.step(c, pairing.Tick{})
		}
	case *actor.Stopping:
		if p.timer != nil {
			p.timer.Stop()
		}
	case *actor.Stopped, *actor.Restarting:
	default:
		p.config.Env.Unexpected(c)
	}
}

func (p *peer) onDataMoved(c actor.Context, m *actors.DataMoved) {
	p.step(c, pairing.Progress{})
	if now := p.config.Env.Clock.Now(); m.Landed && now.Sub(p.landed) >= landEvery {
		p.landed = now
		c.Send(p.config.Engines, &actors.WritesLand{Node: p.node})
	}
}

func (p *peer) onStarted(c actor.Context) {
	p.timer = actors.NewTimer(p.config.Env, c)
	p.target = actors.PID(p.address, p.config.Env.Names.Peer(Name(p.config.Self)))
	now := p.config.Env.Clock.Now()
	p.link = pairing.NewLink(now, pairing.LinkConfig{
		Self: p.config.Self, Peer: p.node, Cluster: p.config.Cluster, Endpoints: p.config.Endpoints,
		FirstNumber: uint64(now.Sub(p.config.Started)), FirstGeneration: p.highest, Unfenced: p.unfenced,
		Nonce: p.config.nonce, Limits: p.config.Limits,
	})
	p.carry(c, p.link.Step(now, pairing.Tick{})) // the first thing that is due
}

func (p *peer) step(c actor.Context, ev pairing.LinkEvent) {
	p.carry(c, p.link.Step(p.config.Env.Clock.Now(), ev))
}

// carry carries out what the link asks for, in order, and sets the timer.
func (p *peer) carry(c actor.Context, effects []pairing.LinkEffect) {
	for _, effect := range effects {
		switch e := effect.(type) {
		case pairing.Transmit:
			c.Send(p.target, e.Envelope)
			p.greet(e.Envelope)
		case pairing.Deliver:
			p.deliver(c, e.Body)
		case pairing.Connect:
			p.try(e.Provider)
			if p.dials = nil; e.Dial {
				p.dials = &messages.Endpoint{Provider: e.Provider, Endpoint: e.Endpoint}
			}
			c.Send(c.Parent(), &connected{node: p.node, generation: e.Generation})
			c.Send(p.config.Transport, &actors.ConnectSession{
				Node: p.node, Provider: e.Provider, Generation: e.Generation, Dial: e.Dial, Endpoint: e.Endpoint, Reply: c.Self(),
			})
		case pairing.FenceSession:
			c.Send(p.config.Transport, &actors.FenceSession{Node: p.node, Generation: e.Generation, Reply: c.Self()})
		case pairing.Probed:
			c.Send(p.config.Registry, &actors.NodeProbed{Node: p.node, Alive: e.Alive})
		case pairing.NotSent: // whoever sent it repeats it
		case pairing.Left:
			p.config.Env.Log.Debug("said goodbye", zap.Stringer("peer", p.node), zap.Bool("acknowledged", e.Acknowledged))
		case pairing.Misfit:
			p.config.Env.Log.Error("the two nodes do not come together", zap.Stringer("peer", p.node), zap.Bool("ours", e.Ours),
				zap.String("field", e.Field), zap.String("got", e.Got), zap.String("want", e.Want))
		case pairing.ProviderFailed:
			p.config.Env.Log.Info("a provider does not reach the peer; the next that both have is tried", zap.Stringer("peer", p.node),
				zap.String("provider", e.Provider), zap.String("reason", e.Reason))
			if p.config.Unreached != nil && p.dials != nil && !p.came {
				p.config.Unreached(p.node, p.dials, e.Reason)
			}
		case pairing.Closed:
			c.Stop(c.Self())
		default:
			p.announce(c, effect)
		}
	}
	p.timer.At(p.link.Deadline())
}

// greet counts the messages that a node answers if it hears this one.
func (p *peer) greet(e *messages.Envelope) {
	if e.GetHello() == nil && e.GetHelloAck() == nil {
		return
	}
	if p.deaf++; p.deaf%deafSaid == 0 && p.config.Unreached != nil {
		p.config.Unreached(p.node, nil, "")
	}
}

// try counts a generation that is to come up, and tells people when several did not.
func (p *peer) try(provider string) {
	if len(p.tried) == triesSaid {
		return // it was said
	}
	if p.tried = append(p.tried, provider); len(p.tried) < triesSaid {
		return
	}
	slices.Sort(p.tried)
	p.config.Env.Log.Warn("no provider that both nodes have connects them; they are tried on", zap.Stringer("peer", p.node),
		zap.String("providers", strings.Join(slices.Compact(slices.Clone(p.tried)), ", ")))
}

// deliver gives a body to whom it is for.
func (p *peer) deliver(c actor.Context, body any) {
	m := &actors.FromPeer{Node: p.node, Body: body}
	if room, ok := body.(*messages.Room); ok {
		c.Send(p.config.Env.Route(p.node, room, p.config.Engines), m)
		return
	}
	c.Send(p.config.Registry, m)
}

// announce tells the registry and the engines what became of the link. The
// registry hears first: it is the one that pairs.
func (p *peer) announce(c actor.Context, effect pairing.LinkEffect) {
	var m any
	log := p.config.Env.Log.With(zap.Stringer("peer", p.node))
	switch e := effect.(type) {
	case pairing.Up:
		p.tried, p.came = nil, true
		log.Info("link up", zap.String("provider", e.Provider), zap.Stringer("generation", e.Generation))
		m = &actors.LinkUp{Node: p.node, Address: p.address, Provider: e.Provider, Generation: e.Generation}
	case pairing.Down:
		log.Warn("link down", zap.Stringer("generation", e.Generation), zap.String("cause", e.Cause.GetText()))
		m = &actors.LinkDown{Node: p.node, Generation: e.Generation, Cause: e.Cause}
	case pairing.SuspectChanged:
		log.Warn("link suspect", zap.Bool("suspect", e.Suspect))
		if e.Suspect && p.config.Doubt != nil {
			p.config.Doubt(p.node)
		}
		m = &actors.LinkSuspect{Node: p.node, Suspect: e.Suspect}
	case pairing.FencedHere:
		c.Send(c.Parent(), &fenced{node: p.node, generation: e.Generation})
		m = &actors.LinkFenced{Node: p.node, Generation: e.Generation, Open: e.Open, Others: e.Others}
	case pairing.Lost:
		log.Info("link lost", zap.String("cause", e.Cause.GetText()))
		m = &actors.LinkLost{Node: p.node, Cause: e.Cause}
	default:
		panic(fmt.Sprintf("peers: link with %s asked for %T", p.node, effect))
	}
	c.Send(p.config.Registry, m)
	c.Send(p.config.Engines, m)
}
