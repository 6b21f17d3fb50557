package sim

import (
	"slices"
	"time"

	"kvferry/cluster"
	"kvferry/messages"
	"kvferry/pairing"
)

// Gossip says who is there, late and now and then wrongly: a node that answers nobody for
// a while is dead to the others, whatever it does. It is reached directly or through
// anybody else.

// deadAfter and aliveAfter bound how long gossip takes to notice.
const (
	deadAfterLow, deadAfterHigh   = 900 * time.Millisecond, 2800 * time.Millisecond
	aliveAfterLow, aliveAfterHigh = 20 * time.Millisecond, 400 * time.Millisecond
)

// updateGossip has gossip look again, everywhere: something has changed.
func (sim *simulation) updateGossip() {
	for _, a := range sim.processes {
		if a.dead {
			continue
		}
		for _, b := range sim.processes {
			if a == b || slices.Contains(a.known, b) == sim.reaches(a, b) {
				continue
			}
			d := sim.between(aliveAfterLow, aliveAfterHigh)
			if slices.Contains(a.known, b) {
				d = sim.between(deadAfterLow, deadAfterHigh)
			}
			a.after(d, func() { a.consider(b) })
		}
	}
}

// reaches says whether gossip of a hears of b.
func (sim *simulation) reaches(a, b *process) bool {
	if b.dead || b.stopped {
		return false
	}
	return sim.connects(gossip, a.host, b.host) || slices.ContainsFunc(sim.hosts, func(via *host) bool {
		return via.process != nil && !via.process.stopped && sim.connects(gossip, a.host, via) && sim.connects(gossip, via, b.host)
	})
}

// consider takes in what gossip has found about a processOf of another.
func (p *process) consider(b *process) {
	known, now := slices.Contains(p.known, b), p.sim.reaches(p, b)
	if known == now {
		return
	}
	if !now {
		remove(&p.known, b)
		p.gossiped(cluster.Gone{Name: b.id.Name, Incarnation: b.id.Incarnation, Reason: cluster.Dead})
		return
	}
	p.known = append(p.known, b)
	if m := b.member; m.Speaks(p.member) { // others are not admitted
		p.gossiped(cluster.Alive{Member: m})
	}
}

// askTakes is how long a node takes to answer that it is where it claims to be.
const askTakes = time.Millisecond

// askClaimants asks those that claim the address of another one whether they are there. One
// that does not answer waits for the death of the other.
func (p *process) askClaimants() {
	for _, m := range p.view.Claimants() {
		p.after(askTakes, func() {
			if b := p.sim.processOf(nodeOf(m)); !b.dead && !b.stopped && p.sim.connects(gossip, p.host, b.host) {
				p.gossiped(cluster.Answered{Name: m.Name, Incarnation: m.Incarnation})
			}
		})
	}
}

// gossiped takes one change into the view, and tells the peers' actors.
func (p *process) gossiped(c cluster.Change) {
	next, events := p.view.Step(c)
	p.view = next
	p.askClaimants()
	for _, ev := range events {
		switch e := ev.(type) {
		case cluster.Up:
			p.sim.trace(p.id.Name, e.Member.Name, "", "gossip: up %s", e.Member)
			p.openLink(nodeOf(e.Member))
		case cluster.Down:
			p.sim.trace(p.id.Name, e.Member.Name, "", "gossip: %s is %s", e.Member, e.Reason)
			if l := p.link(nodeOf(e.Member)); l != nil {
				l.gone, l.back = true, false
				p.toLink(l.peer, pairing.GossipDown{Cause: messages.NewCause(messages.CauseKind_CAUSE_PEER_LOST, "gossip reports it "+e.Reason.String(), p.id.String())})
			}
		}
	}
}

func nodeOf(m cluster.Member) messages.Node {
	return messages.Node{Name: m.Name, Incarnation: m.Incarnation}
}
