package engine

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"kvferry/messages"
)

// labelBytesMost limits each field of a Label. Clients choose the values of the fields, and a node
// remembers thousands of labels.
const labelBytesMost = 128

// Label connects a room with the serving engine's logs and traces. A Label has no effect on the transfer.
type Label struct {
	RequestID   string
	Traceparent string // in the W3C Trace Context format; a malformed value is treated as absent
}

// NewLabel accepts any text. It keeps the end of text that is too long, because routers put their addresses before a request's ID.
// It replaces unprintable characters with "?".
func NewLabel(requestID, traceparent string) Label {
	return Label{labelText(requestID), labelText(traceparent)}
}

// Names reports whether the label's ID contains a part. An engine may have added a few characters to the ID that its client got,
// so a label that was cut is compared with less than it has.
func (l Label) Names(part string) bool {
	if l.MayBeCut() {
		part = strings.ToValidUTF8(part[max(0, len(part)-labelBytesMost/2):], "")
	}
	return strings.Contains(l.RequestID, labelText(part))
}

// MayBeCut reports whether the label's ID may have lost its start.
func (l Label) MayBeCut() bool { return len(l.RequestID) > labelBytesMost-utf8.UTFMax }

func labelText(text string) string {
	if len(text) > labelBytesMost {
		text = strings.Clone(text[len(text)-labelBytesMost:]) // a slice would keep the whole text in memory
	}
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return '?'
	}, strings.ToValidUTF8(text, "?"))
}

// withTraceparent adds a traceparent to e if e sends one of the message types listed below. The two sides
// of a room exchange their traceparents in these messages, so that the trace of either engine can
// include both sides.
func withTraceparent(e Effect, traceparent string) Effect {
	if to, ok := e.(*ToPeer); ok && traceparent != "" {
		switch m := to.Body.(*messages.Room); m.Unwrap().(type) {
		case *messages.Grant, *messages.GrantAck, *messages.Excused, *messages.ExcusedAck, *messages.Known, *messages.Done:
			m.Traceparent = traceparent
		}
	}
	return e
}
