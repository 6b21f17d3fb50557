package transfer

import (
	"fmt"
	"slices"
	"time"

	"kvferry/messages"
	"kvferry/messages/codes"
)

// A writing receiver has two deadlines. stallBy ends a room whose writers are silent, and absoluteBy one that is too slow.
// A writer is heard through its bytes, and through its reminders while they wait for their turn.

// begin enters the writing state.
func (r *Receiver) begin() {
	if r.state != ReceiverGranting {
		return
	}
	r.waitBy.clear()
	r.firstByteAt = r.now
	for _, w := range r.writers {
		w.heardAt = r.now
	}
	r.absoluteBy.set(r.now.Add(r.limits.writing(r.config.Length)))
	r.move(ReceiverWriting)
}

// onReminder handles a writer's report that it still works for the room.
func (r *Receiver) onReminder(w *writer) {
	r.begin()
	w.heardAt = r.now
	r.queued = r.queued || w.owesBytes()
}

// awaited reports whether the room still needs something of a writer.
func (w *writer) awaited() bool {
	if w.named {
		return !w.isDone || !w.arrived()
	}
	return w.gates && !w.acked
}

// owesBytes reports whether bytes of a writer have yet to arrive. Otherwise its reminders are for its sums.
func (w *writer) owesBytes() bool { return w.named && !w.isDone && w.landed < w.bytes }

// computed reports whether prefill had the whole cache when the room opened.
func (r *Receiver) computed() bool { return r.config.Own && r.config.WritingLimit > 0 }

// heardAt returns the time from which Limits.Stall counts. While prefill computes, its ranks may wait for each other, so any
// writer speaks for all. Otherwise each must speak for itself, or a healthy one would hide one that hangs.
func (r *Receiver) heardAt() time.Time {
	if r.computed() {
		return r.quietest().heardAt
	}
	latest := r.firstByteAt
	for _, w := range r.writers {
		if w.heardAt.After(latest) {
			latest = w.heardAt
		}
	}
	return latest
}

// quietest returns the awaited writer that has been silent longest, or nil if the room needs none.
func (r *Receiver) quietest() (found *writer) {
	for _, w := range r.writers {
		if w.awaited() && (found == nil || w.heardAt.Before(found.heardAt)) {
			found = w
		}
	}
	return found
}

func (r *Receiver) expireWriting() {
	switch {
	case r.stallBy.passed(r.now) && r.suspectWriter() != "":
		r.fail(r.causeOf(messages.CauseKind_CAUSE_NO_PROGRESS, "no byte landed for %v%s; %s", r.limits.Stall, r.suspectWriter(), checkNetwork))
	case r.stallBy.passed(r.now):
		r.fail(r.causeOf(messages.CauseKind_CAUSE_NO_PROGRESS, "no byte landed for %v; %s", r.limits.Stall, r.waitingFor()))
	case r.absoluteBy.passed(r.now):
		late := r.causeOf(messages.CauseKind_CAUSE_EXPIRED, "writing took longer than the limit for %d tokens; %s", r.config.Length, r.waitingFor())
		r.fail(r.explainLate(late))
	}
}

func (r *Receiver) onAbort(ev Abort) {
	cause := abortCause(&r.party, ev.Cause)
	if cause.GetCode() == codes.TimedOut {
		cause = r.explainLate(cause)
	}
	r.fail(cause)
}

// explainLate extends the cause of a room whose time has run out while bytes flow.
func (r *Receiver) explainLate(c *messages.Cause) *messages.Cause {
	switch {
	case !r.flows():
		return c
	case r.queued || r.computed():
		return blameLink(c)
	}
	return messages.NewCause(c.GetKind(), c.GetText()+"; bytes still flow, so prefill or the link is too slow", c.GetOrigin())
}

// flows reports whether bytes move on the room's links. Reminders alone show that only after Limits.Standstill, when their
// writer would have given up otherwise.
func (r *Receiver) flows() bool {
	if r.state != ReceiverWriting || !r.limits.isRecent(r.now.Sub(r.quietest().heardAt)) {
		return false
	}
	waits := slices.ContainsFunc(r.writers, (*writer).owesBytes)
	return r.limits.isRecent(r.now.Sub(r.lastByteAt)) || waits && r.now.Sub(r.firstByteAt) > r.limits.Standstill
}

// waitingFor describes what a writing room is waiting for, for error texts.
func (r *Receiver) waitingFor() string {
	switch w := r.quietest(); {
	case !w.named:
		return fmt.Sprintf("%s has not acknowledged its excuse", w.engine)
	case !w.isDone:
		return fmt.Sprintf("writer %s is not done", w.engine)
	default:
		return fmt.Sprintf("writer %s is done, but arrivals are missing", w.engine)
	}
}
