package sim

import (
	"slices"
	"time"

	"kvferry/messages"
)

// plane is a set of the three networks between hosts. Each can be cut separately.
type plane uint8

const (
	control plane = 1 << iota // messages between actors
	data                      // packets between NICs
	gossip
	allPlanes = control | data | gossip
)

// netPath is one direction between two hosts.
type netPath struct {
	highest uint64        // number of an envelope that has arrived
	cuts    []plane       // the planes of each cut in force; cuts may overlap
	latest  time.Duration // when the last message on its connection arrives
	pause   pathPause

	jammedUntil time.Duration // see jams
}

func (sim *simulation) isCut(p plane, from, to *host) bool {
	return sim.pauseLeft(p, from, to) > 0 || !sim.healed && slices.ContainsFunc(from.paths[to.index].cuts, func(cut plane) bool { return cut&p != 0 })
}

// connects reports whether a plane works in both directions between two hosts.
func (sim *simulation) connects(p plane, a, b *host) bool {
	return !sim.isCut(p, a, b) && !sim.isCut(p, b, a)
}

// cut cuts some planes of the matching paths for a while.
func (sim *simulation) cut(p plane, d time.Duration, match func(from, to *host) bool) {
	for _, from := range sim.hosts {
		for _, to := range sim.hosts {
			if from != to && match(from, to) {
				path := &from.paths[to.index]
				path.cuts = append(path.cuts, p)
				sim.after(d, func() {
					i := slices.Index(path.cuts, p)
					path.cuts = slices.Delete(path.cuts, i, i+1)
				})
			}
		}
	}
	sim.updateGossip()
	sim.after(d, sim.updateGossip)
}

// latency draws the travel time of a message.
func (sim *simulation) latency() time.Duration {
	d := sim.between(50*time.Microsecond, 250*time.Microsecond)
	if !sim.healed && sim.chance(8) == 0 {
		d += sim.between(0, sim.plan.slowest)
	}
	return d
}

// spares reports whether to exempt an envelope from random loss. During a phase in which requests must
// complete, random loss hits at most handshakeLossMost handshake messages or pings. With more losses, an
// idle link could take so long to wake that a room times out. In a mild run, the messages that form the
// first pair count too, because meetWait covers only a few of their resends.
func (sim *simulation) spares(e *messages.Envelope) bool {
	const handshakeLossMost = 1
	wakes := e.GetHello() != nil || e.GetHelloAck() != nil || e.GetPing() != nil
	pairs := !sim.healed && (e.GetCatalog() != nil || e.GetReadiness() != nil)
	if !sim.healed && !sim.plan.mild() || !wakes && !pairs {
		return false
	}
	sim.handshakeLoss++
	return sim.handshakeLoss > handshakeLossMost
}

// sparesRoom reports whether to exempt a room's envelope from random loss. Once the faults have healed, a room loses messages
// only for a while. The pause before a resend grows to half of promptly, so later losses would look like a hang.
func (sim *simulation) sparesRoom(e *messages.Envelope) bool {
	const lossSpan = promptly / 3
	if !sim.healed || e.GetRoom() == nil {
		return false
	}
	id := e.GetRoom().ID()
	if _, hasLost := sim.firstLossAt[id]; !hasLost {
		sim.firstLossAt[id] = sim.now
	}
	return sim.now-sim.firstLossAt[id] > lossSpan
}

// noteOrder notes when an envelope arrives behind a later one. Its link drops it, so it is as good as lost.
func (sim *simulation) noteOrder(from, to *host, e *messages.Envelope) {
	path := &from.paths[to.index]
	if e.GetNumber() < path.highest {
		sim.overtakenAt[e.GetRoom().ID()] = sim.now
		sim.noteTrouble(delayed, from, to)
	}
	path.highest = max(path.highest, e.GetNumber())
}

// transmit sends an envelope. The network may lose, delay, reorder or duplicate it.
func (sim *simulation) transmit(from, to *host, e *messages.Envelope) {
	times, held := 1, time.Duration(0)
	switch n := sim.chance(1000); {
	case sim.pauseLeft(control, from, to) > 0 && from.paths[to.index].pause.holds:
		held = sim.pauseLeft(control, from, to)
	case sim.isCut(control, from, to):
		sim.covered.add(coverCutMessage)
		sim.noteTrouble(delayed, from, to)
		return
	case sim.jams(&from.paths[to.index], e):
		return
	case sim.loseNext != nil && sim.loseNext(e):
		sim.loseNext = nil
		return
	case n < sim.loss && !sim.spares(e) && !sim.sparesRoom(e):
		sim.covered.add(coverLostMessage)
		sim.noteTrouble(delayed, from, to)
		sim.faultAt = sim.now
		return
	case n < sim.loss+sim.plan.twice && !sim.healed:
		sim.covered.add(coverTwice)
		times = 2
	}
	arrive := func() {
		sim.noteOrder(from, to, e)
		if p := to.process; p != nil && p.stopped {
			p.do(func() { p.arrive(e) })
		} else if p != nil {
			p.arrive(e)
		}
	}
	for range times {
		at, path := sim.now+held+sim.latency(), &from.paths[to.index]
		if at-sim.now > 100*time.Millisecond { // a few such delays add up to the shortest limit for progress
			sim.noteTrouble(delayed, from, to)
		}
		if sim.healed || sim.chance(4) > 0 { // otherwise it takes a second connection and may overtake
			at = max(at, path.latest)
			path.latest = at
		} else {
			sim.lastOld = max(sim.lastOld, at+lagMost)
		}
		sim.queue.put(at, task{do: arrive})
	}
	if !sim.healed && sim.plan.old > 0 && sim.chance(1000) < sim.plan.old {
		sim.covered.add(coverOld)
		d := sim.between(300*time.Millisecond, 6*time.Second)
		sim.lastOld = max(sim.lastOld, sim.now+d+lagMost)
		sim.after(d, arrive)
	}
}
