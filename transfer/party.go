package transfer

import (
	"fmt"
	"slices"
	"time"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/messages/codes"
	"kvferry/transport/rdma"
)

// causeTextMost limits the text of a cause received from a peer, in bytes.
const causeTextMost = 512

// party holds the state common to Sender and Receiver: identity, peers, unacknowledged
// messages and outcome.
//
// Invariants:
//
//  1. receivers is empty until route is known. receivers[0] is the decider.
//  2. outcome is set once, by the step that emits Finish.
type party struct {
	self   messages.Engine
	id     messages.RoomID
	limits Limits

	now time.Time // time of the current step
	out []Effect  // effects of the current step
	box resender

	hurry time.Duration // the longest pause within decode's wait for this room; zero while that is unknown

	watch func(from, to fmt.Stringer) // lets tests observe transitions

	pairing   *messages.Pairing
	route     kv.Route
	receivers []messages.Engine

	fencedBelow map[messages.Engine]uint64 // all lower generations are fenced on both sides
	outcome     *messages.Outcome          // the outcome reported to the caller
	value       string                     // the sender's Chunk.Value (Receiver)
	cause       *messages.Cause            // the first local cause of failure, or the decider's cause

	outcomeBy, voteBy, localBy, lingerBy, absoluteBy deadline
}

func newParty(self messages.Engine, id messages.RoomID, l Limits, now time.Time) party {
	return party{
		self: self, id: id, limits: l, now: now, box: newResender(&l),
		fencedBelow: map[messages.Engine]uint64{},
	}
}

func (p *party) emit(effects ...Effect) { p.out = append(p.out, effects...) }

// take returns and clears the effects of the current step.
func (p *party) take() []Effect {
	out := p.out
	p.out = nil
	return out
}

func (p *party) send(to messages.Engine, body any) { p.emit(Send{To: to, Body: body}) }

// repeat sends a message and resends it until it is acknowledged.
func (p *party) repeat(to messages.Engine, t topic, grant rdma.GrantID, body any) {
	p.emit(p.box.put(p.now, outKey{to, t, grant}, p.paceOf(t), one(body))...)
}

// paceOf fits the pauses of a message to the limits that wait for it. The peer's limits are taken to equal this side's.
func (p *party) paceOf(t topic) pace {
	l := &p.limits
	open := pace{most: l.pauseWithin(min(l.Wait, l.Stall))}
	ended := pace{most: l.pauseWithin(l.Linger)}
	switch {
	case t == topicQuiet:
		return ended.withHurry(l.pauseWithin(l.Drain))
	case t == topicOutcome && p.outcome.GetComplete():
		return ended.withHurry(l.pauseWithin(l.Vote))
	case t == topicOutcome, t == topicFailed, t == topicDeclined:
		return ended.withHurry(l.pauseWithin(l.Word))
	}
	return open.withHurry(p.hurry)
}

// acked stops resending a message that does not concern a grant.
func (p *party) acked(from messages.Engine, t topic) { p.box.done(outKey{to: from, topic: t}) }

// answerMismatch replies once to an invalid message. It changes no state.
func (p *party) answerMismatch(to messages.Engine, m *mismatch) {
	a := &messages.Answer{Field: m.field, Got: m.got, Want: m.want}
	if p.outcome != nil && p.outcome.GetCause().GetKind() != messages.CauseKind_CAUSE_UNKNOWN_OUTCOME {
		a.Outcome = p.outcome
	}
	p.send(to, a)
}

func (p *party) causeOf(kind messages.CauseKind, format string, args ...any) *messages.Cause {
	return messages.NewCause(kind, fmt.Sprintf(format, args...), p.self.String())
}

// setRoute determines the room's receivers. It returns false if there are none.
func (p *party) setRoute(r kv.Route) bool {
	for _, rank := range p.pairing.Fit.Receivers(r) {
		m, ok := p.pairing.Member(false, rank)
		if !ok {
			p.receivers = nil
			return false
		}
		p.receivers = append(p.receivers, m.Engine)
	}
	p.route = r
	return len(p.receivers) > 0
}

// decider returns the receiver that decides the outcome, or the zero Engine if the route
// is not known yet.
func (p *party) decider() messages.Engine {
	if len(p.receivers) == 0 {
		return messages.Engine{}
	}
	return p.receivers[0]
}

func (p *party) isReceiver(e messages.Engine) bool { return slices.Contains(p.receivers, e) }

// memberOf reports whether e is on one of the room's rosters (ok), and whether a
// different incarnation holds e's rank instead (other).
func (p *party) memberOf(e messages.Engine) (ok, other bool) {
	prefill := e.Instance == p.pairing.Prefill
	if !prefill && e.Instance != p.pairing.Decode {
		return false, false
	}
	m, found := p.pairing.Member(prefill, e.Rank)
	return found && m.Engine == e, found && m.Engine != e
}

// conclude records the outcome in the engine and reports it to the caller. Only the first
// call has an effect.
func (p *party) conclude(o *messages.Outcome, excused bool) {
	if p.outcome != nil {
		return
	}
	p.outcome = o
	p.emit(Record{Outcome: o})
	if !o.GetComplete() {
		p.emit(Tombstone{Outcome: o})
	}
	f := Finish{Outcome: o, Excused: excused}
	if o.GetComplete() {
		f.Value = p.value
	}
	p.emit(f)
}

// unknown returns the outcome for a participant that lost the decider after voting.
func (p *party) unknown(format string, args ...any) *messages.Outcome {
	return &messages.Outcome{Cause: p.causeOf(messages.CauseKind_CAUSE_UNKNOWN_OUTCOME, format, args...)}
}

func (p *party) onSuspect(ev Suspect) {
	for _, e := range ev.Engines {
		p.box.setSuspect(p.now, e, ev.Suspect)
	}
}

func (p *party) onGeneration(ev NewGeneration) {
	for _, e := range ev.Engines {
		p.fencedBelow[e] = max(p.fencedBelow[e], ev.Number)
		p.box.again(p.now, e)
	}
}

// deadlines returns the earliest of the deadlines that both machines treat alike.
func (p *party) deadlines() time.Time {
	return earliest(p.outcomeBy.at, p.voteBy.at, p.localBy.at, p.lingerBy.at, p.box.next())
}

// cleanCause makes a peer's cause safe to forward: it fills in missing parts and
// truncates long texts.
func cleanCause(c *messages.Cause, from messages.Engine) *messages.Cause {
	if c == nil {
		return &messages.Cause{Kind: messages.CauseKind_CAUSE_PROTOCOL, Text: "the peer gave no cause", Origin: from.String()}
	}
	if c.GetOrigin() != "" && len(c.GetText()) <= causeTextMost && len(c.GetOrigin()) <= causeTextMost && len(c.GetCode()) <= codes.BytesMost {
		return c
	}
	clean := &messages.Cause{Kind: c.GetKind(), Text: messages.CutText(c.GetText(), causeTextMost), Origin: messages.CutText(c.GetOrigin(), causeTextMost)}
	clean.Code = messages.CutText(c.GetCode(), codes.BytesMost)
	if clean.Origin == "" {
		clean.Origin = from.String()
	}
	return clean
}

// cleanOutcome normalizes a peer's outcome, so that it has a cause exactly if it failed.
func cleanOutcome(o *messages.Outcome, from messages.Engine) *messages.Outcome {
	if o.GetComplete() {
		return &messages.Outcome{Complete: true}
	}
	return &messages.Outcome{Cause: cleanCause(o.GetCause(), from)}
}
