package engine

import (
	"strings"
	"unicode"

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

// NewLabel accepts any text. It cuts text that is too long, and replaces unprintable characters with "?".
func NewLabel(requestID, traceparent string) Label {
	return Label{labelText(requestID), labelText(traceparent)}
}

func labelText(text string) string {
	if len(text) > labelBytesMost {
		text = strings.Clone(text[:labelBytesMost]) // a slice would keep the whole text in memory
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
