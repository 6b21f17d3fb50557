package sim

import (
	"slices"
	"time"

	"kvferry/cluster"
	"kvferry/messages"
	"kvferry/pairing"
)

// Simulated gossip reports membership late, and declares an unreachable node dead even if it still runs. A node whose port refuses
// connections is dead as soon as gossip notices. A silent one gets the rest of the peer timeout.

// noticedAfter is the part of the peer timeout that gossip takes to notice a silence, and the shortest such timeout.
const noticedAfter = 2 * time.Second

// How long gossip takes to notice a change.
const (
	deadAfterLow, deadAfterHigh   = 900 * time.Millisecond, 2800 * time.Millisecond
	aliveAfterLow, aliveAfterHigh = 20 * time.Millisecond, 400 * time.Millisecond
)

// updateGossip schedules the membership changes that follow from a change of the network or of a
// process.
func (sim *simulation) updateGossip() {
	for _, a := range sim.processes {
		if a.dead {
			continue
		}
		for _, b := range sim.processes {
			a.noteSilence(b)
			if a == b || slices.Contains(a.known, b) == sim.reaches(a, b) {
				continue
			}
			d := sim.between(aliveAfterLow, aliveAfterHigh)
			if slices.Contains(a.known, b) {
				d = sim.between(deadAfterLow, deadAfterHigh) + a.patienceLeft(b)
			}
			a.after(d, func() { a.consider(b) })
		}
	}
}

// noteSilence keeps the time since which p's gossip has not reached b.
func (p *process) noteSilence(b *process) {
	_, silent := p.silentSince[b]
	if p.sim.reaches(p, b) {
		delete(p.silentSince, b)
	} else if !silent {
		p.silentSince[b] = p.sim.now
	}
}

// patienceLeft returns how much longer p lets b be unreachable.
func (p *process) patienceLeft(b *process) time.Duration {
	sim := p.sim
	if b.dead && sim.connects(gossip, p.host, b.host) {
		return 0
	}
	return max(0, p.silentSince[b]+sim.plan.peerTimeout-noticedAfter-sim.now)
}

// reaches reports whether a's gossip can reach b, directly or through one other node.
func (sim *simulation) reaches(a, b *process) bool {
	if b.dead || b.stopped {
		return false
	}
	return sim.connects(gossip, a.host, b.host) || slices.ContainsFunc(sim.hosts, func(via *host) bool {
		return via.process != nil && !via.process.stopped && sim.connects(gossip, a.host, via) && sim.connects(gossip, via, b.host)
	})
}

// consider declares b alive or dead, if its reachability still differs from what p knows.
func (p *process) consider(b *process) {
	known, now := slices.Contains(p.known, b), p.sim.reaches(p, b)
	if known == now || known && p.patienceLeft(b) > 0 {
		return
	}
	if !now {
		remove(&p.known, b)
		if !b.dead {
			p.sim.noteTrouble(lost, p.host, b.host)
		}
		p.gossiped(cluster.Gone{Name: b.id.Name, Incarnation: b.id.Incarnation, Reason: cluster.Dead})
		return
	}
	p.known = append(p.known, b)
	if m := b.member; m.Speaks(p.member) { // gossip rejects incompatible protocol versions
		p.gossiped(cluster.Alive{Member: m})
	}
}

// probeRoundTrip is the round trip of a direct probe.
const probeRoundTrip = time.Millisecond

// askClaimants probes the nodes that claim another node's address. A claimant that does not answer has
// to wait until the other node is declared dead.
func (p *process) askClaimants() {
	for _, m := range p.view.Claimants() {
		p.after(probeRoundTrip, func() {
			if b := p.sim.processOf(nodeOf(m)); !b.dead && !b.stopped && p.sim.connects(gossip, p.host, b.host) {
				p.gossiped(cluster.Answered{Name: m.Name, Incarnation: m.Incarnation})
			}
		})
	}
}

// gossiped applies a change to the view and notifies the actors of the affected peers.
func (p *process) gossiped(c cluster.Change) {
	next, events := p.view.Step(c)
	p.view = next
	p.askClaimants()
	for _, ev := range events {
		switch e := ev.(type) {
		case cluster.Up:
			p.sim.trace(p.id.Name, e.Member.Name, "", "gossip: up %s", e.Member)
			p.openLink(nodeOf(e.Member))
			p.expectAnnouncement(p.sim.processOf(nodeOf(e.Member)))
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
