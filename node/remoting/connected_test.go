package remoting

import (
	"sync/atomic"
	"testing"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"

	"kvferry/messages"
)

// Rooms resend on this event. The last connection may have lost messages of one end, and so answers to the other.
func TestBothEndsReportANewConnection(t *testing.T) {
	a, _ := started(t)
	b, _ := started(t)
	var reports atomic.Int32
	for end, other := range map[*Remote]*Remote{a: b, b: a} {
		end.system.EventStream.Subscribe(func(e any) {
			if c, ok := e.(*remote.EndpointConnectedEvent); ok && c.Address == other.system.Address() {
				reports.Add(1)
			}
		})
	}
	a.system.Root.Send(actor.NewPID(b.system.Address(), "kvferry/peers/a"), &messages.Envelope{Number: 1})
	Eventually(t, "both ends have reported it", func() bool { return reports.Load() == 2 })
}
