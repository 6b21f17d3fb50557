package pairing

import (
	"strings"
	"testing"
	"time"

	"kvferry/messages"
)

func TestALinkDoesNotRepeatTheNoncesThatTheLastReleaseQuotes(t *testing.T) {
	now, a, b := time.Unix(100, 0), messages.Node{Name: "a", Incarnation: 1}, messages.Node{Name: "b", Incarnation: 1}
	l := NewLink(now, LinkConfig{Self: a, Peer: b, Cluster: "test", Nonce: func() uint64 { return 7 }})
	l.Step(now, Tick{})
	refusal := &messages.NotFit{Number: l.handshake, Field: "generation", Got: "2/abc.def", Want: "2/abc.fed"}
	envelope := &messages.Envelope{From: b.Ref(), To: a.Ref(), Number: 1, Body: &messages.Envelope_NotFit{NotFit: refusal}}
	l.wished = true // so that it keeps the cause, for the pair's details
	l.Step(now, EnvelopeReceived{Envelope: envelope})
	if !strings.HasSuffix(l.whyMissed, "the peer answered that generation does not fit") {
		t.Errorf("got %q, want the refusal without its values", l.whyMissed)
	}
}
