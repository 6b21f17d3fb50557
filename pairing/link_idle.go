package pairing

import (
	"time"

	"kvferry/messages"
)

// demand tracks whether rooms need an on-demand Link. The package comment has the rules D1 to D8.
type demand struct {
	usedAt   time.Time // the last use by a room; zero if the Link is not in use
	held     bool      // see Hold
	polled   bool      // Unused has been emitted since usedAt
	offer    uint64    // sequence of the last unanswered ping that offered to go idle; 0 if there is none
	wakeBy   time.Time // deadline of the current wake-up; zero if there is none
	proven   string    // the provider of the generation that last went idle
	submitAt time.Time // when the last submitted message was sent
}

// waking reports whether the Link is on its way from idle to up, and has not failed yet.
func (l *Link) waking() bool { return !l.wakeBy.IsZero() }

// unopened reports whether the Link is still waiting for its first handshake to be requested.
func (l *Link) unopened() bool { return l.phase == idle && !l.greeted }

// needed reports whether this node has a reason to keep a generation.
func (l *Link) needed() bool {
	return !l.c.OnDemand || l.c.Limits.KeepOpen || l.held || !l.usedAt.IsZero() || !l.probeAt.IsZero()
}

// mayIdle reports whether this node is willing to end the current generation.
func (l *Link) mayIdle() bool {
	return l.phase == up && !l.needed() && !l.suspect && l.leaveAt.IsZero()
}

// use keeps the Link up for another Limits.IdleAfter.
func (l *Link) use() {
	if l.c.OnDemand {
		l.usedAt, l.polled = l.now, false
		l.wake()
	}
}

func (l *Link) onHold(held bool) {
	l.held = held
	if held {
		l.wake()
	} else if l.mayIdle() {
		l.ping() // offers to go idle
	}
}

// useFor calls use if a message shows that a request involves both nodes. A Dropped message does not show
// that, because it may go to every prefill node of the cluster. A recall needs the link too: until its answer
// comes, its outbox slot counts against all ranks of the peer's server.
func (l *Link) useFor(body any) {
	if r, ok := body.(*messages.Ring); ok && r.GetRecall() != nil {
		l.use()
	}
	if m, ok := body.(*messages.Room); ok && m.GetDropped() == nil && m.GetDroppedAck() == nil && m.GetAnswer() == nil {
		l.use()
	}
}

// wake starts a handshake if the Link is idle. A peer that has been met before is watched from this moment,
// because rooms already depend on it.
func (l *Link) wake() {
	if l.phase != idle || !l.leaveAt.IsZero() {
		return
	}
	l.phase, l.redialAt = waiting, l.now
	if l.greeted {
		l.wakeBy = l.now.Add(l.c.Limits.ConnectTimeout)
		l.restartWatch()
		l.asked = true // the Hello stands in for the first ping
	}
}

// failWake reports that a wake-up has failed. The Link then redials as it does after any failure.
func (l *Link) failWake(cause *messages.Cause) {
	l.wakeBy = time.Time{}
	l.emit(Down{Generation: l.gen, Cause: cause})
}

// expireUse ends the use of a Link that has carried no room's message for Limits.IdleAfter. An open room
// may be silent for that long, so expireUse first emits Unused and allows one ping interval for a Use event.
// It reports whether the use has ended.
func (l *Link) expireUse() bool {
	switch {
	case l.usedAt.IsZero() || l.c.Limits.KeepOpen || l.now.Sub(l.usedAt) < l.c.Limits.IdleAfter:
		return false
	case !l.polled:
		l.polled = true
		l.emit(Unused{})
		return false
	}
	l.usedAt = time.Time{}
	return true
}

// goIdle ends the generation without counting that as a failure.
func (l *Link) goIdle() {
	l.absolve()
	l.emit(Idle{Generation: l.gen})
	if l.opened {
		l.fence(l.gen)
	}
	if !l.wished { // the next handshake must be able to go back
		l.proven = l.provider
	}
	l.generation, l.phase = generation{}, idle
	l.offer, l.attempts = 0, 0
	if l.needed() || l.pending != nil { // a room began while the offer was on its way
		l.wake()
	}
}
