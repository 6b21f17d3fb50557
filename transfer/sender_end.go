package transfer

import (
	"slices"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/messages/codes"
	"kvferry/transport/rdma"
)

// fail ends the room with cause c. A sender that has voted only forwards c to the decider
// and waits for the outcome. An excused sender ends only its own part, and the room may
// still complete.
func (s *Sender) fail(c *messages.Cause) {
	switch s.state {
	case SenderWaiting, SenderWriting:
		if s.allExcused() {
			if s.own {
				s.leave(c)
				return
			}
			s.excused()
			return
		}
	case SenderVoted:
		if s.forwarded == nil {
			s.forwarded = c
			s.repeat(s.decider(), topicFailed, rdma.GrantID{}, &messages.Failed{Cause: c, Voted: true})
		}
		return
	default:
		return // keep the first cause
	}
	s.cause = c
	if d := s.decider(); len(s.receivers) > 0 && !s.box.gone[d] {
		s.stop()
		s.repeat(d, topicFailed, rdma.GrantID{}, &messages.Failed{Cause: c})
		s.outcomeBy.set(s.now.Add(s.limits.Word))
		s.drain()
		return
	}
	s.end(&messages.Outcome{Cause: c})
}

// end ends the room with a failed or unknown outcome.
func (s *Sender) end(o *messages.Outcome) {
	if s.cause == nil {
		s.cause = o.GetCause()
	}
	s.stop()
	s.conclude(o, false)
	s.drain()
}

// stop discards unposted writes, the open room's deadlines and all resends except Failed.
func (s *Sender) stop() {
	s.chunks = nil
	for _, t := range s.targets {
		t.todo = nil
		t.retryAt.clear()
	}
	s.box.drop(func(k outKey) bool { return k.topic == topicFailed })
	for _, d := range []*deadline{&s.answerBy, &s.chunkBy, &s.absoluteBy, &s.voteBy} {
		d.clear()
	}
	s.unwatch()
}

// drain stops the writes and sums that are in flight.
func (s *Sender) drain() {
	if !s.posted && !s.summed {
		s.quiet()
		return
	}
	s.move(SenderDraining)
	s.localBy.set(s.now.Add(s.limits.Local))
	s.emit(Quiesce{})
}

// quiesceAgain repeats a Quiesce that has timed out. It also requests a fence for each
// receiver to which a write is still in flight.
func (s *Sender) quiesceAgain() {
	s.localBy.set(s.now.Add(s.limits.Local))
	s.emit(Quiesce{})
	for _, t := range s.targets {
		if t.flying > 0 {
			s.emit(Fence{Peer: t.receiver})
		}
	}
}

// onQuiesced ends draining, since every write of the room has completed.
func (s *Sender) onQuiesced(ev Quiesced) {
	if s.state != SenderDraining {
		return
	}
	for _, g := range ev.Unknown {
		s.sawUnknown(g)
	}
	clear(s.flying)
	s.localBy.clear()
	s.quiet()
}

// sawUnknown records a generation on which a write had an unknown result. If no
// completion has tied the generation to a target, it is recorded for all targets.
func (s *Sender) sawUnknown(g rdma.Generation) {
	if slices.ContainsFunc(s.targets, func(t *target) bool { return slices.Contains(t.unknown, g) }) {
		return
	}
	for _, t := range s.targets {
		t.unknown = addGeneration(t.unknown, g)
	}
}

// quiet unpins the sources and sends Quiet to every receiver that has sent a grant.
func (s *Sender) quiet() {
	s.move(SenderQuiet)
	s.lingerBy.set(s.now.Add(s.limits.Linger))
	s.unpin()
	for _, t := range s.targets {
		if t.grantSeen {
			s.sendQuiet(t)
		}
	}
}

func (s *Sender) sendQuiet(t *target) {
	s.repeat(t.receiver, topicQuiet, rdma.GrantID{}, &messages.Quiet{Unknown: wireGenerations(t.unknown)})
}

func (s *Sender) unpin() {
	if !s.unpinned {
		s.unpinned = true
		s.emit(UnpinSources{})
	}
}

// close closes a quiet machine once it has an outcome and nothing left to send, or once
// Linger has passed.
func (s *Sender) close() {
	if s.state != SenderQuiet || len(s.box.entries) > 0 && !s.lingerBy.passed(s.now) {
		return
	}
	if s.outcome == nil {
		if s.outcomeBy.isSet() && !s.lingerBy.passed(s.now) {
			return
		}
		s.conclude(&messages.Outcome{Cause: s.endCause()}, false)
	}
	s.lingerBy.clear()
	s.outcomeBy.clear()
	s.move(SenderClosed)
	s.emit(Closed{})
}

// onOutcome handles an outcome. Only the decider's outcome is final.
func (s *Sender) onOutcome(from messages.Engine, wire *messages.Outcome) {
	if len(s.targets) == 0 && s.decides(from) {
		s.meet(from)
	}
	if len(s.targets) == 0 || from != s.decider() {
		// A receiver whose room has ended answers a late Done with its recorded outcome.
		// That outcome is not final. The decider may have ended the room without knowing
		// of this writer, and then sends its outcome only on request. Send Failed to the
		// decider, which replies with the final outcome.
		if s.isReceiver(from) && !wire.GetComplete() {
			s.fail(cleanOutcome(wire, from).GetCause())
		}
		return
	}
	o := cleanOutcome(wire, from)
	switch {
	case s.outcome != nil: // the caller already has an outcome
		s.acked(from, topicFailed)
	case s.allExcused() && o.GetComplete(): // valid: a room completes without an excused sender's vote
	case o.GetComplete() && s.state != SenderVoted:
		s.answerMismatch(from, differs("outcome", "complete", "failed: this writer has not voted ("+s.state.String()+")"))
		return
	case o.GetComplete():
		s.stop()
		s.acked(from, topicFailed)
		s.conclude(o, false)
		s.unpin()
		s.send(from, &messages.OutcomeAck{})
		s.move(SenderClosed)
		s.emit(Closed{})
		return
	case s.ended():
		s.cause = o.GetCause()
		s.acked(from, topicFailed)
		s.outcomeBy.clear()
		s.conclude(o, false)
	default:
		s.cause = o.GetCause()
		s.acked(from, topicFailed)
		s.end(o)
	}
	s.send(from, &messages.OutcomeAck{})
}

// decides reports whether e is the decider on the route to its DP rank.
func (s *Sender) decides(e messages.Engine) bool {
	r := kv.Route{PrefillDP: s.self.Rank.DP, DecodeDP: e.Rank.DP, Room: s.id.Room}
	receivers := s.pairing.Fit.Receivers(r)
	return len(receivers) > 0 && receivers[0] == e.Rank
}

// onPeerLost handles the loss of a receiver. The loss of another sender is left to the
// receivers, which know whether they still need it.
func (s *Sender) onPeerLost(ev PeerLost) {
	s.box.lost(ev.Engine)
	if !s.isReceiver(ev.Engine) {
		return
	}
	cause := ev.Cause
	if cause == nil {
		cause = s.causeOf(messages.CauseKind_CAUSE_PEER_LOST, "receiver %s is gone", ev.Engine)
	}
	decider := ev.Engine == s.decider()
	switch {
	case s.state == SenderVoted && decider:
		s.end(s.unknown("the decider %s was lost after this side's vote: %s", ev.Engine, cause.GetText()))
	case s.state == SenderVoted && cause.GetCode() == codes.Outage:
		// The same network may keep the outcome away, and the decider's link would take a whole outage to notice.
		s.fail(cause)
		s.end(s.unknown("a receiver was lost after this side's vote: %s", cause.GetText()))
	case s.ended() && decider && s.outcome == nil:
		s.outcomeBy.clear()
		s.conclude(&messages.Outcome{Cause: s.endCause()}, false)
	default:
		s.fail(cause)
	}
}
