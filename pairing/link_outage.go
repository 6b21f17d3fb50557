package pairing

import (
	"fmt"
	"time"

	"kvferry/messages"
	"kvferry/messages/codes"
)

// outageClock measures an outage: a time in which a Link keeps failing, although gossip reaches its peer; see rule V6.
type outageClock struct {
	outageSince time.Time // zero if there is none
	mendedAt    time.Time // it is over if the Link does not fail again before then
}

// failing reports whether the Link is down, or one of the two nodes does not hear the other.
func (l *Link) failing() bool {
	down := !l.downSince.IsZero() && !l.waking() // a waking Link may only have yielded to the peer's Hello
	return down || l.suspect || l.now.Before(l.unheardUntil)
}

// watchOutage ends a Link whose outage has lasted for Limits.Outage.
func (l *Link) watchOutage() {
	used := !l.usedAt.IsZero() || !l.c.OnDemand
	watched := used && l.wasUp && l.phase != ended
	if !watched || !l.failing() && reached(l.now, l.mendedAt) {
		l.outageClock = outageClock{}
	}
	if !watched || !l.failing() {
		return
	}
	l.outageSince = earlier(l.outageSince, l.now)
	if at := l.now.Add(l.probation()); at.After(l.mendedAt) {
		l.mendedAt = at
	}
	if reached(l.now, l.lostAt()) {
		cause := l.cause(messages.CauseKind_CAUSE_PEER_LOST, fmt.Sprintf(
			"the network to it has carried no cache for %v: check the firewall, the MTU and the error counters", l.c.Limits.Outage))
		cause.Code = codes.Outage
		l.lose(cause, l.now)
	}
}

// probation returns how long a failing Link must work until its outage is over. A new generation may yet fall silent under its
// first write. Missed pings are forgiven sooner, so that the short stops of an overloaded node do not add up.
func (l *Link) probation() time.Duration {
	if l.downSince.IsZero() {
		return min(l.now.Sub(l.outageSince), l.c.Limits.RedialReset)
	}
	return l.trial()
}

// lostAt returns when a Link that is failing ends, or the zero time.
func (l *Link) lostAt() time.Time {
	if l.outageSince.IsZero() || !l.failing() {
		return time.Time{}
	}
	return l.outageSince.Add(l.c.Limits.Outage)
}

// onProgress handles moving bytes. A few of them prove nothing in a new generation, because a sick network passes single packets.
func (l *Link) onProgress(ev Progress) {
	if l.phase != up {
		return
	}
	l.heard = true
	l.carried = l.carried || ev.Long
	if ev.Long || l.lasted() {
		l.outageClock = outageClock{}
	}
}

// noteMessage ends an outage if a message shows progress that this node's provider does not report: that of a slow write, or of a
// copy between GPUs. While the Link fails, the message may be a resend.
func (l *Link) noteMessage(body any) {
	ring, _ := body.(*messages.Ring)
	moves := ring.GetReceiving() != nil || ring.GetScattered() != nil && !l.failing()
	if moves && l.lasted() {
		l.outageClock = outageClock{}
	}
}

// noteUnheard notes a peer that has received nothing between two of its pings. Its other messages may keep the Link from becoming suspect.
func (l *Link) noteUnheard(p *messages.Ping) {
	if l.deaf(p) && p.GetNumberSeen() == l.peerSeen {
		l.unheardUntil = l.now.Add(unheardPings * l.c.Limits.PingEvery)
	}
	l.peerSeen = p.GetNumberSeen()
}
