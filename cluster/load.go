package cluster

import (
	"math/bits"
	"sync"
	"time"
)

const (
	// lateAfter is the longest normal delay of a timer, a packet or an answer. A longer delay is a sign of
	// overload. The value spans several time slices of the scheduler.
	lateAfter = 50 * time.Millisecond

	// watchEvery is how often a node checks whether its own timers fire late, which is a sign of overload. All
	// signs of overload within one such period count as one.
	watchEvery = time.Second

	// signPeriods is how long a sign of overload counts as recent, in periods of watchEvery.
	signPeriods = 20

	// patienceStep is how much longer an overloaded node waits before it declares an unresponsive node dead,
	// per recent sign of overload (a late timer, packet or answer). The first sign adds nothing, because a
	// single delay is not overload.
	patienceStep = 2 * time.Second

	// patienceMax limits how much longer an overloaded node waits before it declares an unresponsive node
	// dead, so that it detects failures even under permanent overload.
	patienceMax = 10 * time.Second
)

// loadMeter collects signs of overload. Only things that happen late are signs. Missing answers, refutations
// and memberlist's health score are not, because crashes and partitions cause them on healthy hosts too.
type loadMeter struct {
	start time.Time

	mu       sync.Mutex
	signs    uint64        // bit i is set if there was a sign in period number `period`-i
	period   int64         // counted from start
	starved  time.Time     // when this process itself was last late
	answered time.Time     // when the last round trip ended
	fastest  time.Duration // the shortest round trip, taken as the delay of the network alone
}

// advanceLocked drops the signs that have expired.
func (l *loadMeter) advanceLocked(now time.Time) {
	if period := int64(now.Sub(l.start) / watchEvery); period > l.period {
		l.signs = l.signs << (period - l.period) & (1<<signPeriods - 1)
		l.period = period
	}
}

// recordLocal records that this process does something now that it should have done at due.
func (l *loadMeter) recordLocal(now, due time.Time) {
	if now.Sub(due) <= lateAfter {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.advanceLocked(now)
	l.signs |= 1
	l.starved = now
}

// recordRoundTrip records how long another node took to answer.
func (l *loadMeter) recordRoundTrip(now time.Time, took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.answered, l.fastest = now, min(l.fastest, max(took, 0))
	if took-l.fastest > lateAfter {
		l.advanceLocked(now)
		l.signs |= 1
	}
}

// starvedSince reports whether this process was late after t.
func (l *loadMeter) starvedSince(t time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.starved.After(t)
}

// answeredSince reports whether a round trip ended after t.
func (l *loadMeter) answeredSince(t time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.answered.After(t)
}

// patience returns the extra time that an unresponsive node gets. It is 0 without overload.
func (l *loadMeter) patience(now time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.advanceLocked(now)
	return min(time.Duration(max(bits.OnesCount64(l.signs)-1, 0))*patienceStep, patienceMax)
}

// watch checks whether this process's timers are late. Acks of probes normally trigger state exchanges
// and measure round trips. While no acks arrive, watch starts the exchanges itself, and measures round
// trips with echoes.
func (g *Gossip) watch() {
	for due := time.Now().Add(watchEvery); g.sleep(watchEvery); due = time.Now().Add(watchEvery) {
		now := time.Now()
		g.load.recordLocal(now, due)
		g.mu.Lock()
		name, address, ok := g.mu.live.pick()
		if ok && g.mu.exchanges.withoutDigests(now) {
			g.exchangeIfDueLocked(address)
		}
		g.mu.Unlock()
		if t := g.config.Timing; ok && !g.load.answeredSince(now.Add(-t.ProbeInterval-t.ProbeTimeout)) {
			g.requestEcho(name, address)
		}
	}
}
