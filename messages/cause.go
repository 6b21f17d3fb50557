package messages

import "strings"

// CauseTextMost limits the text of a cause, in bytes. A caller's text or a list of
// mismatched layers can be longer. Without the limit the message could be too large to
// send, and peers would not learn of the failure.
const CauseTextMost = 8 << 10

// NewCause returns a Cause observed by origin. It passes text through CutText with the
// limit CauseTextMost.
func NewCause(kind CauseKind, text, origin string) *Cause {
	return &Cause{Kind: kind, Text: CutText(text, CauseTextMost), Origin: origin}
}

// CutText truncates text to most bytes and replaces invalid UTF-8, which protobuf
// rejects, with "?".
func CutText(text string, most int) string {
	return strings.ToValidUTF8(text[:min(len(text), most)], "?")
}
