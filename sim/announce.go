package sim

import (
	"time"

	"kvferry/pairing"
)

// Simulated gossip also carries each node's announcement: the instance and the role of its engines.

// announceLate is how long an announcement may take if its direct packet is lost.
const announceLate = time.Second

// announce publishes the node's announcement if it has changed. All engines of a host belong to one
// instance, so only the first attach and the last detach change the announcement.
func (p *process) announce() {
	listed := &pairing.NodeListed{Node: p.id}
	if s := find(p.servers, func(s *server) bool { return s.engine != nil }); s != nil {
		listed.Prefill, listed.Decode, listed.Instances = s.prefill(), !s.prefill(), []string{s.instance}
	}
	if p.host.policy == alwaysOn || p.announced != nil && len(p.announced.Instances) == len(listed.Instances) {
		return
	}
	p.announced = listed
	for _, other := range p.sim.processes {
		if !other.dead && other.link(p.id) != nil {
			other.expectAnnouncement(p)
		}
	}
}

// expectAnnouncement schedules the arrival of b's latest announcement.
func (p *process) expectAnnouncement(b *process) {
	d := p.sim.latency()
	if !p.sim.healed && p.sim.chance(6) == 0 {
		p.sim.covered.add(coverLateAnnouncement)
		d = p.sim.between(0, announceLate)
	}
	p.after(d, func() { p.receiveAnnouncement(b) })
}

func (p *process) receiveAnnouncement(b *process) {
	switch {
	case b.dead || p.listed[b] == b.announced:
	case !p.sim.reaches(p, b):
		p.after(announceLate, func() { p.receiveAnnouncement(b) })
	default:
		p.listed[b] = b.announced
		p.list(b)
	}
}

// list passes b's announcement to p's directory if p has a link to b. In a real node, the supervisor of
// the peer actors does this.
func (p *process) list(b *process) {
	if l, listed := p.link(b.id), p.listed[b]; l != nil && !l.gone && listed != nil && p.host.policy != alwaysOn {
		p.sim.trace(p.id.Name, b.id.Name, "", "gossip: its instances are %v", listed.Instances)
		p.toDirectory(*listed)
	}
}
