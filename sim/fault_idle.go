package sim

import "time"

// The faults of this file are triggered by a link that goes idle. Each adds a request.

// idleFaultsMost limits these faults in one run, because each request makes links go idle again.
const idleFaultsMost = 1

// strikesIdle is like strikes, for a node that is ready for requests.
func (p *process) strikesIdle(k faultKind) bool {
	return p.sim.idleFaults < idleFaultsMost && p.paired[instancePair{prefillName, decodeName}] && p.sim.strikes(k, 2)
}

// onOffer may begin a request while a link's offer to go idle is on its way.
func (l *link) onOffer() {
	if sim := l.p.sim; sim.raceOffer || l.p.strikesIdle(roomAtIdle) {
		sim.raceOffer = false
		sim.idleFaults++
		sim.covered.add(coverRoomAtIdle)
		sim.trace(l.p.id.Name, l.peer.Name, "", "a request arrives while the link goes idle")
		sim.later(0, sim.suddenRequest().begin)
	}
}

// scheduleIdleLoss may make the peer of an idle link lose its state a little later.
func (l *link) scheduleIdleLoss() {
	if sim := l.p.sim; !sim.healed && sim.plan.has(idlePeerLost) {
		l.p.after(sim.between(0, 2*time.Second), func() {
			if l.idle() && l.p.strikesIdle(idlePeerLost) {
				l.losePeer()
			}
		})
	}
}

// losePeer makes the peer restart or forget this node, and begins a request before this node can know.
func (l *link) losePeer() {
	sim, peer := l.p.sim, l.p.sim.processOf(l.peer)
	switch back := peer.link(l.p.id); {
	case peer.dead || peer.stopped || back == nil:
		return
	case sim.chance(2) == 0:
		sim.covered.add(coverIdleRestart)
		peer.restart()
	default:
		sim.covered.add(coverIdleForgotten)
		back.crash()
	}
	sim.idleFaults++
	r := sim.suddenRequest()
	r.mustComplete, r.connected, r.limit = false, false, sim.plan.limit
	r.begin()
}

// suddenRequest draws a request that reaches all ranks within about one round trip.
func (sim *simulation) suddenRequest() *request {
	r := sim.newRequest()
	r.order, r.sudden = together, true
	return r
}
