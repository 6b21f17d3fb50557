package cluster

import (
	"net"
	"runtime"
	"time"
)

// pingsPerProbe is how many pings must fail for a direct probe to fail. It allows for one lost packet.
const pingsPerProbe = 2

// The share of loadMeter.patience that a probe waits.
const (
	noPatience    = 0
	askPatience   = 0.25 // rooms wait for the result
	deathPatience = 1
)

// A node that was declared dead but answers is probed again, with back-off.
const (
	// recheckIntervalsMax limits the back-off, in ProbeIntervals, to what gossip takes to detect a failure.
	recheckIntervalsMax = 4

	// rechecksPerInterval limits the rate of all such probes. A healed partition causes hundreds at once.
	rechecksPerInterval = 32

	// Before probing, a node waits for gossip to refute the death. The wait is loadMeter.patience times
	// the number of unconfirmed deaths. refutationWaitsMax limits that factor.
	refutationWaitsMax = 4
)

type probeResult uint8

const (
	probeAnswered probeResult = iota
	probeFailed
	probeCanceled // this node stopped before the probe ended
)

// Ask probes a member in the background, and calls silent if it does not answer within two ProbeTimeouts,
// which allows for one lost packet. Under overload it waits longer. It ignores nodes that are not members,
// and does not change the view.
func (g *Gossip) Ask(name string, incarnation uint64, silent func(Member)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m, up := g.mu.view.member(name, incarnation)
	if !up || g.mu.closing {
		return
	}
	g.asking.Go(func() {
		if g.probe(m, askPatience) == probeFailed {
			silent(m)
		}
	})
}

// answers reports whether a node answers a direct probe.
func (g *Gossip) answers(m Member) bool { return g.probe(m, noPatience) == probeAnswered }

// probe pings a node until it answers or the probe fails. Failing takes at least pingsPerProbe failed pings,
// and at least share * loadMeter.patience of time. A failed ping does not count if this process was starved
// during that ping. Once the probe has run for patienceMax, every failed ping counts.
func (g *Gossip) probe(m Member, share float64) probeResult {
	at, err := net.ResolveUDPAddr("udp", m.Gossip) // it is ip:port, so there is no lookup
	if err != nil {
		return probeFailed
	}
	name, start := gossipName(m), time.Now()
	for pings, failures := 1, 0; ; pings++ {
		sent := time.Now()
		if took, err := g.list.Ping(name, at); err == nil {
			g.load.recordRoundTrip(time.Now(), took)
			return probeAnswered
		}
		if !g.starvedDuringPing(sent) || sent.Sub(start) >= patienceMax {
			failures++
		}
		if g.echoedSince(name, start) {
			return probeAnswered
		}
		waited, patience := time.Since(start), time.Duration(share*float64(g.load.patience(time.Now())))
		if failures >= pingsPerProbe && waited >= patience {
			return probeFailed
		}
		if pings < pingsPerProbe {
			continue
		}
		g.requestEcho(name, m.Gossip) // under overload, every ack may be too late for Ping
		if !g.sleep(jitter(max(waited/4, patience/4, g.config.Timing.ProbeTimeout))) {
			return probeCanceled
		}
	}
}

// starvedDuringPing reports whether this process may have missed the ack of a ping that has just failed.
func (g *Gossip) starvedDuringPing(sent time.Time) bool {
	// A goroutine that a timer wakes runs ahead of those that the network wakes. Yield, so that the measured
	// delay includes the run queue in which the reader of the socket waits.
	runtime.Gosched()
	g.load.recordLocal(time.Now(), sent.Add(g.config.Timing.ProbeTimeout))
	g.intake.recordWait()
	return g.load.starvedSince(sent)
}

// confirmDeath probes a node that gossip has declared dead, until it stops answering or gossip refutes the
// report, which takes a few rounds.
func (g *Gossip) confirmDeath(n *note, m Member) {
	for intervals := 1; g.outlastsOverload(n); intervals = min(2*intervals, recheckIntervalsMax) {
		if g.probe(m, deathPatience) == probeFailed {
			g.inbox.put(note{kind: noteUnresponsive, name: n.name, death: n})
			return
		}
		g.mu.Lock()
		wait := g.config.Timing.ProbeInterval * time.Duration(max(intervals, len(g.mu.suspected)/rechecksPerInterval))
		g.mu.Unlock()
		if !g.sleep(jitter(wait)) {
			return
		}
	}
}

// outlastsOverload reports whether a report of death still stands. Under overload it first waits for a
// refutation: most reports are false then, and probes from every node would prolong the overload.
func (g *Gossip) outlastsOverload(n *note) bool {
	for start := time.Now(); ; {
		g.mu.Lock()
		stands, reports := g.mu.suspected[n.name] == n, len(g.mu.suspected)
		g.mu.Unlock()
		patience := g.load.patience(time.Now())
		if !stands || time.Since(start) >= patience*time.Duration(min(reports, refutationWaitsMax)) {
			return stands
		}
		if !g.sleep(jitter(patience / 2)) {
			return false
		}
	}
}
