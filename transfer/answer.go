package transfer

import (
	"fmt"

	"kvferry/messages"
	"kvferry/messages/codes"
)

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
func AnswerFor(id messages.RoomID, record *messages.Outcome, body any) any {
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
		return &messages.GrantAck{Id: b.GetId(), Refused: refusal(id, record)}
	case *messages.Excused:
		if record.GetComplete() {
			return &messages.ExcusedAck{Known: true}
		}
		return &messages.ExcusedAck{Refused: refusal(id, record)}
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

// refusal returns the cause with which an ended room refuses a grant or an excuse. The receivers of a complete room need
// nothing more and ignore the refusal, so only another request reads it. Its receiver fills in the origin.
func refusal(id messages.RoomID, record *messages.Outcome) *messages.Cause {
	if c := record.GetCause(); c != nil {
		return c
	}
	return UsedBefore(id, "")
}

// UsedBefore returns the cause for a request whose room belongs to an earlier request. A router's retry looks like this, so
// it is no fault of an engine.
func UsedBefore(id messages.RoomID, origin string) *messages.Cause {
	cause := messages.NewCause(messages.CauseKind_CAUSE_SUPERSEDED, fmt.Sprintf("room %d was used before: a room number is used once", id.Room), origin)
	cause.Code = codes.UsedBefore
	return cause
}

// AnswerRetry returns the reply to a message of a request whose room belongs to an earlier request, or nil if no reply is due.
func AnswerRetry(id messages.RoomID, self messages.Engine, body any) any {
	return AnswerFor(id, &messages.Outcome{Cause: UsedBefore(id, self.String())}, body)
}
