package messages

import "strings"

// CauseTextMost limits the text of a cause, in bytes. A long text, such as a caller's
// reason or a list of mismatched layers, could otherwise make the message too large to
// send. Peers would then not learn of the failure.
const CauseTextMost = 8 << 10

// NewCause returns a Cause observed by origin. It passes text through CutText with the
// limit CauseTextMost.
func NewCause(kind CauseKind, text, origin string) *Cause {
	return &Cause{Kind: kind, Text: CutText(text, CauseTextMost), Origin: origin}
}

// Name returns the kind's name for programs and logs, for example "peer-lost" for CAUSE_PEER_LOST.
func (k CauseKind) Name() string {
	return strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(k.String(), "CAUSE_")), "_", "-")
}

// CutText truncates text to a maximum length in bytes, given by most. It replaces invalid
// UTF-8 with "?", because protobuf rejects it.
func CutText(text string, most int) string {
	return strings.ToValidUTF8(text[:min(len(text), most)], "?")
}
