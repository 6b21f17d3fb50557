package ring

import (
	"fmt"
	"time"

	"kvferry/pairing/paths"
)

// blocking orders the states of parts. A part in a later state may keep those in an earlier one from going on.
var blocking = map[partState]int{asking: 1, telling: 2, queued: 3, awaitingOutbox: 3, gathering: 4, pausing: 5, moving: 6}

// slowest returns the part that best explains why some flows wait, or nil if they have none.
func slowest(flows ...*flow) (worst *part) {
	for _, f := range flows {
		for _, p := range f.parts {
			if worst == nil || blocking[p.state] > blocking[worst.state] {
				worst = p
			}
		}
	}
	return worst
}

func (p *part) atProvider() bool { return p != nil && (p.state == moving || p.state == pausing) }

// waitOf describes what a part waits for. It returns "" if that is the provider, or is not known.
func (tx *sender) waitOf(p *part) string {
	switch p.state {
	case asking:
		return p.wait
	case queued:
		return tx.slotWait(p.ring)
	case awaitingOutbox:
		return "a slot of the outbox of " + p.flow.From.Short()
	case gathering:
		return toCopy(p.flow.From, "into")
	case telling:
		return toCopy(p.flow.To, "out of")
	}
	return ""
}

// silence returns the longest time for which a message of a lane has had no answer.
func (tx *sender) silence(l *lane) (longest time.Duration) {
	for _, f := range l.flows {
		for _, p := range f.parts {
			if !p.askedAt.IsZero() {
				longest = max(longest, tx.now.Sub(p.askedAt))
			}
		}
	}
	return longest
}

// unanswered reports whether a message of a lane has had no answer, although it was repeated.
func (tx *sender) unanswered(l *lane) bool { return tx.silence(l) >= 2*tx.limits.ResendMost }

// stall returns the error for a lane that has had no answer for the time Standstill, or has landed nothing for the time Patience.
func (tx *sender) stall(l *lane) error {
	if tx.silence(l) >= tx.limits.Standstill {
		return paths.Stall(fmt.Sprintf("node %s has not answered for %v: check the network's firewall and MTU", l.link.node, tx.limits.Standstill))
	}
	late := l.to
	switch p := slowest(l.flows...); {
	case p == nil:
	case p.state == gathering:
		late = l.from
	case p.state == queued, p.state == awaitingOutbox, p.state == asking && p.wait != "":
		return paths.Stall(fmt.Sprintf("engine %s has waited %v for %s: a server may be stopped or busy", l.from, tx.limits.Patience, tx.waitOf(p)))
	}
	return paths.Stall(fmt.Sprintf("engine %s has copied nothing of its cache for %v: its GPU may hang, or its process may be stopped", late, tx.limits.Patience))
}
