package sim

import (
	"slices"
	"time"

	"kvferry/pairing"
)

// Simulated gossip also carries each node's announcement: the instance and the role of its engines.

// announceLate is how long an announcement may take if its direct packet is lost.
const announceLate = time.Second

// announce publishes the node's announcement if it has changed. Only the first attach and the last
// detach of an instance change it.
func (p *process) announce() {
	listed := &pairing.NodeListed{Node: p.id}
	for _, s := range p.servers {
		if s.engine != nil && !slices.Contains(listed.Instances, s.instance) {
			listed.Prefill, listed.Decode = listed.Prefill || s.prefill(), listed.Decode || !s.prefill()
			listed.Instances = append(listed.Instances, s.instance)
		}
	}
	slices.Sort(listed.Instances)
	if p.host.policy == alwaysOn || p.announced != nil && slices.Equal(p.announced.Instances, listed.Instances) {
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
