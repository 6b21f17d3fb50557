package node

import (
	"cmp"
	"fmt"

	decide "kvferry/engine"
	"kvferry/messages"
	"kvferry/messages/codes"
)

// The reasons why a room fails or is refused, for use with [errors.Is]. They match the errors of
// Transfer, Open, Receive and [Result.Err]. The cause may lie on either side; the error's text names it.
var (
	// ErrAborted means that the caller of one side gave up, or that its callback failed.
	ErrAborted = failure("aborted", messages.CauseKind_CAUSE_ABORTED, messages.CauseKind_CAUSE_DECLINED)
	// ErrSuperseded means that a later attempt of the room began, or that the room's number was used before. The latter
	// also matches [ErrInvalid].
	ErrSuperseded = failure("superseded", messages.CauseKind_CAUSE_SUPERSEDED)
	// ErrExpired means that a time limit passed, usually because the other side did not open the room.
	ErrExpired = failure("expired", messages.CauseKind_CAUSE_EXPIRED)
	// ErrNoCapacity means that an engine is overloaded, or too small for the request.
	ErrNoCapacity = failure("no capacity", messages.CauseKind_CAUSE_NO_CAPACITY)
	// ErrUnavailable means that an engine of the room was detached, or that its node is leaving.
	ErrUnavailable = failure("engine unavailable", messages.CauseKind_CAUSE_DETACHED)
	// ErrPeerLost means that another node or engine of the room failed, left or was replaced.
	ErrPeerLost = failure("peer lost", messages.CauseKind_CAUSE_PEER_LOST, messages.CauseKind_CAUSE_ROSTER_CHANGED)
	// ErrTransport means that a write failed or made no progress.
	ErrTransport = failure("transport failed", messages.CauseKind_CAUSE_TRANSPORT, messages.CauseKind_CAUSE_NO_PROGRESS)
	// ErrCorrupt means that the bytes in decode's pages were not those in prefill's; see [Config].Verify.
	ErrCorrupt = failure("the cache arrived changed", messages.CauseKind_CAUSE_CORRUPT)
	// ErrNotPaired means that the two instances are incompatible.
	ErrNotPaired = failure("not paired", messages.CauseKind_CAUSE_NOT_PAIRED)
	// ErrMismatch means that the two sides disagree about the prompt, the plan or the metadata row.
	ErrMismatch = failure("the two sides disagree",
		messages.CauseKind_CAUSE_PROMPT_DIFFERS, messages.CauseKind_CAUSE_PLAN_DIFFERS, messages.CauseKind_CAUSE_META_MISMATCH)
	// ErrInvalid means that a request, a chunk or a peer's message is invalid.
	ErrInvalid error = &decide.Failure{
		Text:  "node: invalid request",
		Kinds: []messages.CauseKind{messages.CauseKind_CAUSE_PROTOCOL, messages.CauseKind_CAUSE_BAD_CHUNK},
		Codes: []string{codes.UsedBefore},
	}
	// ErrUnknownOutcome means that this engine finished its part but did not learn the outcome. The room
	// may have completed on other engines.
	ErrUnknownOutcome = failure("outcome unknown", messages.CauseKind_CAUSE_UNKNOWN_OUTCOME)
	// ErrInternal means that KVFerry itself failed. The node's log has the reason.
	ErrInternal = failure("internal error", messages.CauseKind_CAUSE_ACTOR_DIED)
)

func failure(text string, kinds ...messages.CauseKind) error {
	return &decide.Failure{Text: "node: " + text, Kinds: kinds}
}

// Err returns nil if the room is complete. Otherwise it returns an error that has the text of Cause
// and matches one of the reasons listed with [ErrAborted].
func (r Result) Err() error {
	if r.Complete {
		return nil
	}
	return &roomError{r.Kind, cmp.Or(r.Cause, "it has no result"), r.Code}
}

type roomError struct {
	kind messages.CauseKind
	text string
	code string
}

func (e *roomError) Error() string { return "room failed: " + e.text }

func (e *roomError) Is(target error) bool { return decide.IsFailure(e.kind, e.code, target) }

func invalid(format string, a ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, fmt.Sprintf(format, a...))
}
