package transfer

import "kvferry/messages"

// Opens reports whether a message makes a prefill engine open a room before its caller
// does. That is true of a grant, an excuse, a decline and a failed outcome: the caller
// must find them when it arrives.
func Opens(body any) bool {
	switch b := body.(type) {
	case *messages.Grant, *messages.Excused, *messages.Declined:
		return true
	case *messages.Outcome:
		return b != nil && !b.GetComplete()
	}
	return false
}

// AnswerFor returns the engine's reply to a message for a room that has no machine, or
// nil if no reply is due. The reply lets a peer that is still resending learn the
// outcome. record is the room's outcome, or nil if the engine does not know it.
//
// The reply is never Quiet: an engine may send Quiet only after its own Quiesce or Fence.
func AnswerFor(record *messages.Outcome, body any) any {
	switch b := body.(type) {
	case *messages.Known:
		return &messages.KnownAck{}
	case *messages.Quiet:
		return &messages.QuietAck{}
	case *messages.Outcome:
		return &messages.OutcomeAck{}
	case *messages.Declined:
		return &messages.DeclinedAck{}
	case *messages.Grant:
		return &messages.GrantAck{Id: b.GetId(), Refused: refusal(record)}
	case *messages.Excused:
		if record.GetComplete() {
			return &messages.ExcusedAck{Known: true}
		}
		return &messages.ExcusedAck{Refused: refusal(record)}
	case *messages.Done, *messages.Landed, *messages.Failed:
		// Peers treat the decider's reply as final, so never send an unknown outcome.
		if record == nil || record.GetCause().GetKind() == messages.CauseKind_CAUSE_UNKNOWN_OUTCOME {
			return &messages.Answer{Field: "room", Got: "a room without a known outcome", Want: "an open room"}
		}
		return record
	case *messages.Missing:
		return &messages.Answer{Field: "room", Got: "a room that has ended", Want: "an open room", Outcome: record}
	}
	return nil
}

// refusal returns the cause with which an ended room refuses a grant or an excuse.
func refusal(record *messages.Outcome) *messages.Cause {
	if c := record.GetCause(); c != nil {
		return c
	}
	return &messages.Cause{Kind: messages.CauseKind_CAUSE_PROTOCOL, Text: "the room has ended", Origin: "engine"}
}
