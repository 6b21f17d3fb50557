package pairing

import (
	"slices"
	"testing"
	"time"

	"kvferry/messages"
)

// A Link sends only to its peer's address. So answers to another node would let that node fill the peer's connection.
func TestALinkAnswersOnlyIncarnationsOfItsPeer(t *testing.T) {
	now, self := time.Unix(100, 0), messages.Node{Name: "a", Incarnation: 1}
	for from, want := range map[messages.Node]bool{{Name: "b", Incarnation: 2}: true, {Name: "c", Incarnation: 1}: false} {
		for _, to := range []messages.Node{self, {Name: "x", Incarnation: 1}} {
			l := NewLink(now, LinkConfig{Self: self, Peer: messages.Node{Name: "b", Incarnation: 1}, Cluster: "test", Nonce: func() uint64 { return 7 }})
			effects := l.Step(now, EnvelopeReceived{Envelope: &messages.Envelope{From: from.Ref(), To: to.Ref(), Number: 1}})
			got := slices.ContainsFunc(effects, func(e LinkEffect) bool {
				sent, _ := e.(Transmit)
				return sent.Envelope.GetNotFit() != nil
			})
			if got != want {
				t.Errorf("from %s to %s: got an answer %v, want %v", from, to, got, want)
			}
		}
	}
}
