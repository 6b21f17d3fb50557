package pairing

import (
	"time"

	"kvferry/messages"
)

// FenceKind says why a generation must end. Only a failure makes the Link wait longer before it redials.
type FenceKind uint8

const (
	// FenceFailure ends a generation that may be broken.
	FenceFailure FenceKind = iota
	// FenceCleanup ends a working generation at once, to stop the writes of a room that has failed.
	FenceCleanup
	// FenceRenewal replaces a working generation as soon as the peer has agreed. Neither node reports Down.
	FenceRenewal
	// FenceSilence ends a generation whose bytes stand still. It is a failure of the network, and not of a write.
	FenceSilence
)

// renewal is a request to the peer to replace the current generation. It is zero if there is none.
//
// A fence without notice would look like a broken session to the peer. So the peer fences first, and this node
// follows when it sees that. A peer that declines or does not know the request answers with the same generation.
// Then, or after one ping interval without an answer, this node fences alone.
type renewal struct {
	renewPing uint64 // sequence of the first ping that carried the request
	renewBy   time.Time
}

func (l *Link) renewing() bool { return !l.renewBy.IsZero() }

// working reports whether the generation is up, and nothing suggests that it is about to end.
func (l *Link) working() bool { return l.phase == up && !l.suspect && l.leaveAt.IsZero() }

// endGeneration ends the current generation, whose session is open, because of a FenceWanted.
func (l *Link) endGeneration(ev FenceWanted) {
	working := l.working()
	if working && ev.Kind == FenceRenewal {
		if !l.renewing() {
			l.renewal = renewal{renewPing: l.pings + 1, renewBy: l.now.Add(l.c.Limits.PingEvery)}
			l.ping()
		}
		return
	}
	failures := l.failures()
	if ev.Kind == FenceSilence {
		l.noteSilence()
	}
	if ev.Kind == FenceSilence || ev.Kind == FenceRenewal {
		l.absolve()
	}
	l.drop(l.cause(messages.CauseKind_CAUSE_TRANSPORT, "fenced: "+ev.Reason))
	if working && ev.Kind == FenceCleanup && l.phase == waiting {
		l.attempts, l.redialAt = failures, earlier(l.redialAt, l.now.Add(l.c.Limits.RedialMin))
	}
}

// absolve notes that the generation, if it is up, ends without a fault of its writes; see Up.Blameless.
func (l *Link) absolve() { l.blameless = l.blameless || l.phase == up }

// renew replaces the generation, as if the Link went idle and woke at once. Earlier failures still count.
func (l *Link) renew() {
	failures := l.failures()
	l.goIdle()
	l.attempts = failures
}

// failures returns the number of failures that lengthen the next wait for a redial.
func (l *Link) failures() int {
	if l.phase == up && l.now.Sub(l.upSince) >= l.c.Limits.RedialReset {
		return 0
	}
	return l.attempts
}
