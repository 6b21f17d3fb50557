package sim

import "kvferry/engine"

// counter identifies a kind of event that Coverage counts.
type counter uint8

const (
	coverCutMessage counter = iota
	coverLostMessage
	coverTwice
	coverOld
	coverDisconnect
	coverLostPiece
	coverLostAck
	coverLatePiece
	coverLateArrival
	coverLostArrival
	coverUnknown
	coverMistake
	coverSlowFence
	coverStuckGrant
	coverQuarantine
	coverChecked
	coverSameNumber
	coverReattached
	coverOffered
	coverRoomCrash
	coverScenario
	coverShed
	coverLateAnnouncement
	coverIdle
	coverWake
	coverRoomAtIdle
	coverIdleRestart
	coverIdleForgotten
	coverOrder
	coverStoppedEngine
	coverExpected
	coverBackwards
	coverGroups
	coverDirect
	coverFailedTest
	coverOtherRows
	coverSum
	coverDamagedInFlight
	coverDamagedLanded
	coverCorrupt
	coverOutboxSlot
	coverHostOutbox
	coverUnmap
	coverHungMap
	coverFrozenReader
	coverConcurrent
	coverOpened
	coverPlain
	coverLateHalf
	coverMisnamed
	coverUnmet
	coverSilent
	coverPause
	coverDataPause
	coverOneWayPause
	coverMuteStripe
	coverSwallowed
	coverJammed
	coverSlowPiece
	coverBegun
	coverFailedWatch
	counters
)

func (t counter) String() string {
	return [...]string{
		"messages lost to a network cut", "messages lost", "messages duplicated", "messages redelivered seconds later", "sessions broken", "writes lost", "writes landed and not answered",
		"writes landed late", "arrivals reported late", "arrivals lost by a fence", "unknown writes on a live session", "mistakes of callers", "slow fences", "grants left open", "pages quarantined", "receivers checked byte by byte",
		"room numbers used twice", "servers attached again", "requests taken as offered", "room actors crashed", "scenarios", "requests shed to break a pool deadlock",
		"announcements late", "links gone idle", "links woken", "rooms begun as a link goes idle", "rooms after an idle peer restarted", "rooms after an idle peer forgot the link",
		"orders carried out", "engines stopped with open orders", "rooms expected", "requests from the servers of decode to those of prefill", "receivers checked in cache groups",
		"writes past the rings", "probes failed", "receivers checked with open rows or chunks",
		"sums carried out", "bits flipped in flight", "bits flipped after landing", "ranks that saw a corrupt room",
		"copies to and from outbox slots", "outboxes in host memory", "outboxes unmapped", "drivers hung while mapping", "engines frozen before they read an outbox slot",
		"receivers of concurrent requests", "receivers of rooms that prefill has opened", "other receivers of naming engines",
		"requests with a late half", "requests that name the wrong prefill", "contacts failed", "engines fallen silent",
		"pauses of the network", "pauses of only the data's network", "pauses in one direction", "connections dropped in silence",
		"large pieces lost while small ones pass", "large messages lost while small ones pass", "pieces on slow links",
		"watches that prefill has ended", "watches that have failed",
	}[t]
}

// kindOf returns the counter of a naming decode engine's call.
func kindOf(c engine.Receive) counter {
	switch {
	case c.Concurrent:
		return coverConcurrent
	case c.Opened:
		return coverOpened
	}
	return coverPlain
}

// Coverage counts the runs with each kind of fault, and the rare events that they reached.
type Coverage struct {
	faults   [faultKinds]uint64
	counters [counters]uint64
}

func (c *Coverage) add(t counter) { c.counters[t]++ }

// Add adds the counts of o.
func (c *Coverage) Add(o *Coverage) {
	for i, n := range o.faults {
		c.faults[i] += n
	}
	for i, n := range o.counters {
		c.counters[i] += n
	}
}

// Faults returns the number of runs with each kind of fault, by name.
func (c *Coverage) Faults() map[string]uint64 {
	m := map[string]uint64{}
	for i, n := range c.faults {
		m[faultKind(i).String()] = n
	}
	return m
}

// Things returns the number of events of each kind, by name.
func (c *Coverage) Things() map[string]uint64 {
	m := map[string]uint64{}
	for i, n := range c.counters {
		m[counter(i).String()] = n
	}
	return m
}
