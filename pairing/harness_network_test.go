package pairing

import (
	"errors"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// transmit gives an envelope to the network.
func (n *node) transmit(peer messages.Node, e *messages.Envelope) {
	n.numbers[peer] = max(n.numbers[peer], e.GetNumber())
	if e.GetHello() != nil || e.GetHelloAck() != nil {
		if s := n.sessions[peer]; s != nil && s.gen != e.GetHelloAck().GetGeneration().Rdma() {
			n.w.violate("%s: sent Hello to %s with generation %s not fenced", n.id, peer, s.gen)
		}
	}
	w := n.w
	f := flight{from: n.id.Name, to: peer.Name, address: n.peerAddress[peer], e: e}
	if w.hold[[2]string{f.from, f.to}] {
		w.held = append(w.held, f)
		return
	}
	w.fly(f)
}

func (w *harness) fly(f flight) {
	if w.cut[[2]string{f.from, f.to}] || w.chance != nil && w.chance(100) < w.loss {
		return
	}
	times := 1
	if w.chance != nil && w.chance(100) < w.twice {
		times = 2
	}
	for range times {
		delay := time.Millisecond + w.latency
		if w.chance != nil && w.jitter > 0 {
			delay += time.Duration(w.chance(w.jitter)) * time.Millisecond
		}
		w.after(delay, func() { w.arrive(f) })
	}
}

// arrive delivers an envelope to the node currently at its address.
func (w *harness) arrive(f flight) {
	n := w.addrs[f.address]
	if n == nil {
		return
	}
	from := f.e.GetFrom().Node()
	if n.links[from] == nil {
		// Route an unknown incarnation's envelope to the Link for the same node name.
		for _, peer := range sorted(n.links, messages.Node.Compare) {
			if peer.Name == from.Name {
				from = peer
			}
		}
	}
	n.step(from, EnvelopeReceived{Envelope: f.e})
}

// connect models the provider: a dial succeeds only if the peer is listening.
func (n *node) connect(peer messages.Node, c Connect) {
	if s := n.sessions[peer]; s != nil {
		n.w.violate("%s: connects generation %s with %s before %s is fenced", n.id, c.Generation, peer, s.gen)
	}
	if n.w.kindOf(c.Provider) == "stalls" && !n.w.mended {
		c.Dial = false // neither side dials
	}
	n.opened[peer] = append(n.opened[peer], c.Generation)
	n.sessions[peer] = &session{gen: c.Generation, provider: c.Provider, dial: c.Dial}
	if !c.Dial {
		return
	}
	n.w.after(time.Millisecond, func() {
		p := n.w.nodes[peer.Name]
		mine := n.sessions[peer]
		if mine == nil || mine.gen != c.Generation || n.dead {
			return
		}
		theirs := p.sessions[n.id]
		if c.Provider == "unreachable" || n.w.kindOf(c.Provider) == "broken" && !n.w.mended || p.id != peer || p.dead || theirs == nil || theirs.gen != c.Generation || theirs.fencing || n.w.cut[[2]string{n.id.Name, peer.Name}] {
			n.step(peer, Disconnected{Generation: c.Generation, Err: errors.New("refused")})
			return
		}
		mine.connected, theirs.connected = true, true
		n.step(peer, Connected{Generation: c.Generation})
		p.step(n.id, Connected{Generation: c.Generation})
	})
}

// breakOff notifies the peer that its session has ended.
func (n *node) breakOff(peer messages.Node, g rdma.Generation) {
	p := n.w.nodes[peer.Name]
	if p == nil || p.id != peer || p.dead || n.w.mute {
		return
	}
	n.w.after(time.Millisecond, func() {
		if s := p.sessions[n.id]; s != nil && s.gen == g && s.connected && !s.fencing {
			p.step(n.id, Disconnected{Generation: g, Err: errors.New("connection reset")})
		}
	})
}

func (n *node) fence(peer messages.Node, g rdma.Generation) {
	if s := n.sessions[peer]; s != nil && s.gen == g {
		s.fencing = true
	}
	done := func() {
		if n.dead {
			return
		}
		if s := n.sessions[peer]; s != nil && s.gen == g {
			delete(n.sessions, peer)
			delete(n.used, peer)
			n.breakOff(peer, g)
		}
		n.step(peer, Fenced{Generation: g})
	}
	if n.heldFences {
		n.waiting = append(n.waiting, done)
		return
	}
	n.w.after(n.slowFence, done)
}

// checkUp checks that every other generation is fenced on both sides.
func (n *node) checkUp(peer messages.Node, g rdma.Generation) {
	if s := n.sessions[peer]; s == nil || s.gen != g {
		n.w.violate("%s: generation %s with %s is up without its session", n.id, g, peer)
	}
	p := n.w.nodes[peer.Name]
	if s := p.sessions[n.id]; p.id == peer && s != nil && s.gen != g {
		n.w.violate("%s: generation %s with %s is up, but there %s is not fenced", n.id, g, peer, s.gen)
	}
}

// deliver checks that a message arrives once, in order, and between the right
// incarnations.
func (n *node) deliver(peer messages.Node, body any) {
	switch b := body.(type) {
	case *messages.Room:
		if peer.Name == n.w.liar {
			return
		}
		if b.GetFrom().GetInstance() != peer.String() || b.GetTo().GetInstance() != n.id.String() {
			n.w.violate("%s: got a body of %s for %s from %s", n.id, b.GetFrom().GetInstance(), b.GetTo().GetInstance(), peer)
		}
		if b.GetRoom() <= n.received[peer] {
			n.w.violate("%s: got body %d of %s after body %d", n.id, b.GetRoom(), peer, n.received[peer])
		}
		n.received[peer] = b.GetRoom()
	case *messages.Catalog:
		n.post(CatalogReceived{From: peer, Catalog: b})
	case *messages.CatalogAck:
		n.post(CatalogAcked{From: peer, Ack: b})
	case *messages.Readiness:
		n.post(ReadinessReceived{From: peer, Readiness: b})
	case *messages.ReadinessAck:
		n.post(ReadinessAcked{From: peer, Ack: b})
	}
}

// submit sends the next numbered message to a peer.
func (n *node) submit(peer messages.Node) {
	n.sent[peer]++
	n.step(peer, Submit{Body: &messages.Room{
		Room: n.sent[peer], From: &messages.EngineRef{Instance: n.id.String()}, To: &messages.EngineRef{Instance: peer.String()},
	}})
}

// checkPair checks that the former holders of a pairing's positions are fenced here.
func (n *node) checkPair(p *messages.Pairing) {
	for _, m := range append(slices.Clone(p.PrefillEngine), p.DecodeEngine...) {
		s := n.dir.positions[place{m.Engine.Instance, m.Engine.Rank}]
		if s.holder.Engine != m.Engine {
			n.w.violate("%s: pairs %s, which %s has replaced", n.id, m.Engine, s.holder.Engine)
		}
	}
	members := append(slices.Clone(p.PrefillEngine), p.DecodeEngine...)
	for _, peer := range sorted(n.sessions, messages.Node.Compare) {
		for _, former := range n.used[peer] {
			for _, m := range members {
				if m.Engine.Instance == former.Instance && m.Engine.Rank == former.Rank && m.Engine != former {
					n.w.violate("%s: pairs %s while generation %s with %s may carry writes of %s", n.id, m.Engine, n.sessions[peer].gen, peer, former)
				}
			}
		}
	}
	for _, m := range members {
		n.use(m)
	}
}

// use records that the current session with a member's node may carry the member's bytes
// until it is fenced. There may be no such session, because a pair needs no link between
// its prefill nodes.
func (n *node) use(m messages.Member) {
	if _, up := n.up[m.Node]; up && !slices.Contains(n.used[m.Node], m.Engine) {
		n.used[m.Node] = append(n.used[m.Node], m.Engine)
	}
}

// kindOf returns the provider whose faults another one has.
func (w *harness) kindOf(provider string) string {
	if provider == "verbs" || provider == "efa" {
		return w.cards
	}
	return provider
}
