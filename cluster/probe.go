package cluster

import (
	"errors"
	"net"
	"runtime"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

// pingsPerProbe is how many pings must fail for a direct probe to fail. It allows for one lost packet.
const pingsPerProbe = 2

// The share of loadMeter.patience that a probe waits.
const (
	askPatience   = 0.25 // rooms wait for the result
	deathPatience = 1
)

const (
	// noticedAfter is the part of Timing.PeerTimeout that has passed when a probe begins. A link becomes suspect that
	// long after its last sign of life, and gossip takes longer to report a death.
	noticedAfter = 2 * time.Second

	// silentPause limits the pause between the pings of a silent member, unless this node is overloaded. It is how late a
	// refusal or the end of the timeout may be noticed.
	silentPause = 500 * time.Millisecond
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

// Ask probes a member in the background, and calls silent if its port refuses connections, or if it stays silent
// for Timing.PeerTimeout. Under overload it may wait longer. It ignores nodes that are not members, and does not
// change the view.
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

// answers reports whether a node answers one of two pings.
func (g *Gossip) answers(m Member) bool { return g.ping(m, time.Now()) }

// probe pings a node until it answers or counts as dead. It is dead if its port refuses connections. Silence counts only
// after Timing.PeerTimeout, and after share * loadMeter.patience.
func (g *Gossip) probe(m Member, share float64) probeResult {
	for start := time.Now(); ; {
		if g.ping(m, start) {
			return probeAnswered
		}
		if g.isStopped() {
			return probeCanceled
		}
		waited, patience := time.Since(start), time.Duration(share*float64(g.load.patience(time.Now())))
		if waited >= max(patience, g.config.Timing.PeerTimeout-noticedAfter) || g.refuses(m) {
			return probeFailed
		}
		g.requestEcho(gossipName(m), m.Gossip) // under overload, every ack may be too late for Ping
		if !g.sleep(jitter(max(min(waited/4, silentPause), patience/4, g.config.Timing.ProbeTimeout))) {
			return probeCanceled
		}
	}
}

// ping reports whether a node answers before pingsPerProbe pings have failed, or has answered an echo that was
// requested after since. A failed ping does not count if this process was starved during it. After patienceMax, every
// failed ping counts.
func (g *Gossip) ping(m Member, since time.Time) bool {
	at, err := net.ResolveUDPAddr("udp", m.Gossip) // it is ip:port, so there is no lookup
	if err != nil {
		return false
	}
	name, start := gossipName(m), time.Now()
	for failures := 0; failures < pingsPerProbe; {
		sent := time.Now()
		if took, err := g.list.Ping(name, at); err == nil {
			g.load.recordRoundTrip(time.Now(), took)
			return true
		}
		starved := g.starvedDuringPing(sent)
		if g.echoedSince(name, since) {
			return true
		}
		if !starved || sent.Sub(start) >= patienceMax {
			failures++
			continue
		}
		g.requestEcho(name, m.Gossip)
		if !g.sleep(jitter(max(time.Since(start)/4, g.config.Timing.ProbeTimeout))) {
			break
		}
	}
	return false
}

// refuses reports whether a member's host says that nothing listens at its gossip port. The kernel of a frozen or
// overloaded process still accepts the connection.
func (g *Gossip) refuses(m Member) bool {
	conn, err := g.intake.DialTimeout(m.Gossip, g.config.Timing.ProbeTimeout)
	if err != nil {
		return errors.Is(err, syscall.ECONNREFUSED)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(g.config.Timing.ProbeTimeout))
	_ = memberlist.AddLabelHeaderToStream(conn, g.config.Label) // without it, the member would log a node of another cluster
	return false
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
