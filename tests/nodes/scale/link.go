package scale

import (
	"fmt"
	"math/rand/v2"

	"kvferry/cluster"
	"kvferry/engine"
	"kvferry/messages"
	"kvferry/pairing"
	"kvferry/transport/rdma"
)

// link stands in for the actor of one peer; see package peers.
type link struct {
	p       *process
	peer    messages.Node
	host    *host         // of the peer
	machine *pairing.Link // nil until the first event, which saves memory for unrelated nodes
	alarm   alarm
	listed  *pairing.NodeListed
	dataPath

	member bool // gossip lists the peer
	ending bool // gossip has reported the peer down; stays set if the peer rejoins
}

// dataPath stands in for the provider's session with a peer.
type dataPath struct {
	session   rdma.Generation
	connected bool
}

func (l *link) send(ev pairing.LinkEvent) { l.p.sim.soon(func() { l.step(ev) }) }

func (l *link) step(ev pairing.LinkEvent) {
	p, s := l.p, l.p.sim
	if !p.running() {
		return
	}
	if l.machine == nil {
		l.alarm.tick = func() { l.step(pairing.Tick{}) }
		l.machine = pairing.NewLink(s.now, pairing.LinkConfig{
			Self: p.id, Peer: l.peer, Endpoints: p.host.endpoints, FirstNumber: uint64(s.now.Sub(p.started)), FirstGeneration: p.highest,
			Nonce: rand.Uint64, OnDemand: true,
		})
	}
	for _, effect := range l.machine.Step(s.now, ev) {
		l.carry(effect)
	}
	l.alarm.set(&s.loop, l.machine.Deadline())
}

func (l *link) carry(effect pairing.LinkEffect) {
	p, peer := l.p, l.peer
	switch e := effect.(type) {
	case pairing.Transmit:
		if e.Envelope.GetHello() != nil || e.Envelope.GetHelloAck() != nil {
			l.setHandshaking(true)
		}
		l.transmit(e.Envelope)
	case pairing.Deliver:
		p.deliver(peer, e.Body)
	case pairing.Connect:
		p.highest = max(p.highest, e.Generation.Number)
		l.connect(e)
	case pairing.FenceSession:
		l.fence(e)
	case pairing.Requested:
		p.toDirectory(pairing.LinkRequested{Node: peer})
	case pairing.Up:
		l.setHandshaking(false)
		p.toDirectory(pairing.LinkUp{Node: peer, Address: l.host.address, Generation: e.Generation})
		p.toEngine(&engine.LinkUp{Node: peer, Generation: e.Generation, Blameless: e.Blameless})
	case pairing.Unused:
		p.toEngine(&engine.LinkUnused{Node: peer})
	case pairing.Idle:
		l.setHandshaking(false)
		p.toDirectory(pairing.LinkIdle{Node: peer})
	case pairing.Down:
		p.toDirectory(pairing.LinkDown{Node: peer})
	case pairing.SuspectChanged:
		l.onSuspect(pairing.LinkSuspect{Node: peer, Suspect: e.Suspect})
	case pairing.FencedHere:
		p.toDirectory(pairing.LinkFenced{Node: peer, Generation: e.Generation})
		p.toEngine(&engine.LinkFenced{Node: peer, Generation: e.Generation, Others: e.Others})
	case pairing.Probed:
		p.toDirectory(pairing.NodeProbed{Node: peer, Alive: e.Alive})
	case pairing.Lost:
		l.onLost(e.Cause)
	case pairing.Closed:
		l.onClosed()
	case pairing.NotSent, pairing.ProviderFailed, pairing.Left:
	default:
		p.sim.fail(fmt.Errorf("link from %s to %s: unexpected effect %#v", p.id, peer, effect))
	}
}

func (l *link) setHandshaking(on bool) {
	p := l.p
	if !on {
		delete(p.handshakes, l)
		return
	}
	if p.handshakes[l].IsZero() {
		p.handshakes[l] = p.sim.now
	}
	recent := 0
	for _, began := range p.handshakes {
		if p.sim.now.Sub(began) < permitLeast {
			recent++
		}
	}
	p.sim.peakHandshakes = max(p.sim.peakHandshakes, recent)
}

func (l *link) onSuspect(ev pairing.LinkSuspect) {
	l.p.toDirectory(ev)
	l.p.toEngine(&ev)
	if ev.Suspect {
		l.p.gossip.Ask(l.peer.Name, l.peer.Incarnation, func(cluster.Member) {
			l.p.sim.post(func() { l.step(pairing.Silent{Cause: peerLost}) })
		})
	}
}

func (l *link) onLost(cause *messages.Cause) {
	l.setHandshaking(false)
	lost := pairing.LinkLost{Node: l.peer, Cause: cause}
	l.p.toDirectory(lost)
	l.p.toEngine(&lost)
}

// onClosed removes the link, and starts another one if gossip still lists the peer.
func (l *link) onClosed() {
	p := l.p
	delete(p.links, l.peer)
	if p.leaving {
		p.exitIfAlone()
		return
	}
	l.onLost(peerLost)
	if l.member {
		p.onUp(l.peer)
		if l.listed != nil {
			p.onListed(l.listed)
		}
	}
}
