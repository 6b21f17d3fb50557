package pairing

import (
	"time"

	"kvferry/messages"
)

// liveness tracks whether the peer answers, in intervals of Limits.PingEvery.
type liveness struct {
	pings      uint64    // sequence of the last ping
	pingAt     time.Time // end of the current interval, while the Link is watching
	heard      bool      // traffic has arrived in this interval
	asked      bool      // a ping has been sent in this interval
	sentBefore [2]uint64 // the last envelope number sent before an interval began: [0] the current, [1] the previous
	missed     int       // consecutive intervals or Hellos without an answer
	good       int       // consecutive intervals with an answer, while suspect

	peerSeen     uint64    // number_seen of the peer's last ping
	unheardUntil time.Time // see noteUnheard

	probeAt   time.Time // deadline of the current probe; zero if there is none
	probePing uint64    // the lowest pong sequence that answers the probe
}

// restartWatch forgets earlier answers and misses, and begins an interval.
func (l *Link) restartWatch() {
	l.unheardUntil = time.Time{}
	l.missed, l.good, l.heard, l.asked, l.sentBefore = 0, 0, false, false, [2]uint64{}
	l.pingAt = l.now.Add(l.c.Limits.PingEvery)
}

// ping sends a Ping that carries this node's current generation.
func (l *Link) ping() {
	l.pings++
	l.asked = true
	if l.mayIdle() {
		l.offer = l.pings
	}
	l.transmit(l.c.Peer, &messages.Ping{Sequence: l.pings, Generation: messages.GenerationWire(l.gen), NumberSeen: l.taken, Idle: l.mayIdle(), Renew: l.renewing()})
}

// onPingDue ends an interval. It pings the peer if no traffic has arrived, if the link is
// suspect, if rooms have just stopped using it (see expireUse), or if the handshake is unconfirmed.
func (l *Link) onPingDue() {
	l.noteLasted()
	switch {
	case l.heard:
		l.missed = 0
		l.good++
		if l.suspect && l.good >= l.c.Limits.TrustAfter {
			l.setSuspect(false)
		}
	case l.asked:
		l.good = 0
		l.unanswered(l.pingAt)
	}
	l.sentBefore = [2]uint64{l.sent, l.sentBefore[0]}
	quiet := !l.heard
	l.heard, l.asked = false, false
	if unused := l.expireUse(); quiet || l.suspect || unused || l.unconfirmed() {
		l.ping()
	}
	l.pingAt = l.now.Add(l.c.Limits.PingEvery)
}

// unconfirmed reports whether the peer may still wait for the ping that confirms its HelloAck. Other
// traffic does not replace that ping.
func (l *Link) unconfirmed() bool { return l.proposer && l.agreed() && !l.confirmed }

// unanswered counts one unanswered ping or Hello, unless the Tick for its deadline is late.
// A late Tick means that this process is overloaded, so the answer may have arrived but not been read yet.
func (l *Link) unanswered(deadline time.Time) {
	if l.now.Sub(deadline) > l.c.Limits.PingEvery/2 {
		return
	}
	l.missed++
	if l.missed >= l.c.Limits.SuspectAfter && l.greeted {
		l.setSuspect(true)
	}
}

func (l *Link) setSuspect(s bool) {
	if s != l.suspect {
		l.suspect, l.good = s, 0
		l.emit(SuspectChanged{Suspect: s})
	}
}

// deaf reports whether a ping shows that the peer has missed envelopes sent more than an
// interval ago. Such a ping does not count as a sign of a healthy link.
func (l *Link) deaf(p *messages.Ping) bool {
	return p != nil && later(l.sentBefore[1], p.GetNumberSeen())
}

// onPing sends a Pong. If the ping names another generation, the peer has abandoned the
// current one. The ping cannot be stale, because envelopes are accepted only in order.
func (l *Link) onPing(p *messages.Ping) {
	l.noteUnheard(p)
	if l.confirms(p) {
		l.confirm()
	} else if l.agreed() && p.GetGeneration().Rdma() != l.gen {
		l.drop(l.cause(messages.CauseKind_CAUSE_TRANSPORT, "the peer gave up the generation"))
	}
	if p.GetIdle() && l.mayIdle() {
		l.goIdle()
	}
	if p.GetRenew() && l.working() {
		l.renew()
	}
	l.transmit(l.c.Peer, &messages.Pong{Sequence: p.GetSequence(), Generation: messages.GenerationWire(l.gen)})
}

func (l *Link) onPong(p *messages.Pong) {
	if !l.probeAt.IsZero() && p.GetSequence() >= l.probePing {
		l.probed(true)
	}
	if l.agreed() && p.GetSequence() >= l.firstPing && p.GetGeneration().Rdma() != l.gen {
		l.drop(l.cause(messages.CauseKind_CAUSE_TRANSPORT, "the peer gave up the generation"))
	}
	if l.renewing() && p.GetSequence() >= l.renewPing {
		l.drop(l.cause(messages.CauseKind_CAUSE_TRANSPORT, "this node needs a new generation"))
	}
	l.confirmed = l.confirmed || l.agreed() && p.GetSequence() >= l.firstPing
	if p.GetSequence() >= l.offer {
		l.offer = 0 // the peer has kept the generation
	}
}

// onProbe pings the peer immediately. Before the first handshake it sends nothing, and
// the completed handshake counts as the answer.
func (l *Link) onProbe() {
	if l.phase == ended {
		l.emit(Probed{Alive: false})
		return
	}
	if !l.probeAt.IsZero() {
		return // the probe in progress answers both requests
	}
	l.probeAt = l.now.Add(l.c.Limits.ProbeTimeout)
	l.probePing = l.pings + 1
	l.wake()
	if l.greeted {
		l.ping()
	}
}

func (l *Link) probed(alive bool) {
	l.probeAt = time.Time{}
	l.emit(Probed{Alive: alive})
}

// lose ends the Link because the peer's incarnation is gone.
func (l *Link) lose(cause *messages.Cause, closeAt time.Time) {
	if l.phase == ended {
		l.closeAt = earlier(l.closeAt, closeAt)
		return
	}
	if !l.leaveAt.IsZero() {
		l.emit(Left{Acknowledged: false})
	}
	l.emit(Lost{Cause: cause})
	l.end(cause, closeAt)
}

// end drops the generation and any pending work. Closed follows once the fences have
// finished and closeAt has passed.
func (l *Link) end(cause *messages.Cause, closeAt time.Time) {
	if !l.probeAt.IsZero() {
		l.probed(false)
	}
	l.pending = nil
	l.fail(cause)
	l.phase = ended
	l.closeAt = closeAt
}

// onBye ends the Link because the peer is leaving. It acknowledges every copy of the Bye.
func (l *Link) onBye(b *messages.Bye) {
	l.transmit(l.c.Peer, &messages.ByeAck{})
	switch {
	case l.phase == ended:
	case !l.leaveAt.IsZero():
		l.left(true) // both nodes are leaving
	default:
		text := "left"
		if b.GetReason() != "" {
			text += ": " + b.GetReason()
		}
		l.lose(l.cause(messages.CauseKind_CAUSE_PEER_LOST, text), l.now.Add(l.c.Limits.Linger))
	}
}

// onLeave sends Bye, unless the peer is lost or has never completed a handshake. An idle
// Link sends Bye only if its last message may still be on the way. Otherwise the peer learns
// from gossip that this node has left.
func (l *Link) onLeave(reason string) {
	if !l.leaveAt.IsZero() {
		return
	}
	l.leaving = reason
	l.leaveAt = l.now.Add(l.c.Limits.LeaveTimeout)
	if l.phase == ended {
		l.emit(Left{Acknowledged: false}) // the peer is already gone
		l.closeAt = l.now
		return
	}
	l.pending = nil
	if l.phase == proposing || l.phase == answering {
		l.drop(l.cause(messages.CauseKind_CAUSE_PEER_LOST, "this node leaves"))
	}
	if !l.greeted || l.phase == idle && l.now.Sub(l.submitAt) > l.c.Limits.LeaveTimeout {
		l.left(false)
		return
	}
	l.resend.reset()
	l.sendBye()
}

func (l *Link) sendBye() {
	l.transmit(l.c.Peer, &messages.Bye{Reason: l.leaving})
	l.resend.next(l.now, l.c.Limits.ResendMin, l.c.Limits.ResendMax, l.c.Nonce())
}

// left emits Left and ends the Link. A Bye from the peer is still acknowledged until the
// Link closes.
func (l *Link) left(acknowledged bool) {
	l.emit(Left{Acknowledged: acknowledged})
	l.end(l.cause(messages.CauseKind_CAUSE_PEER_LOST, "this node leaves"), l.now)
}
