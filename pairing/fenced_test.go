package pairing

import (
	"reflect"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/transport/rdma"
)

// A room treats every grant that a fence does not list as closed. A Link must therefore
// ask the provider even if the generation is already fenced or unknown, because an
// earlier generation may have left a grant open.
func TestAFenceWithoutASessionStillAsksTheProvider(t *testing.T) {
	now := time.Unix(100, 0)
	l := NewLink(now, LinkConfig{
		Self: messages.Node{Name: "a", Incarnation: 1}, Peer: messages.Node{Name: "b", Incarnation: 1}, Cluster: "test", Nonce: func() uint64 { return 7 },
	})
	open := []rdma.OpenGrant{{Grant: rdma.GrantID{9}, Reason: "a process is stopped inside a copy"}}
	for _, g := range []rdma.Generation{{Number: 3}, {Number: 4}, {}} {
		asked := false
		for _, e := range l.Step(now, FenceWanted{Generation: g}) {
			switch e := e.(type) {
			case FencedHere:
				t.Errorf("generation %s: the Link answers %+v without asking the provider", g, e)
			case FenceSession:
				asked = e.Generation == g
			}
		}
		if !asked {
			t.Errorf("generation %s: the provider is not asked", g)
		}
		reported := false
		for _, e := range l.Step(now, Fenced{Generation: g, Open: open}) {
			reported = reported || reflect.DeepEqual(e, FencedHere{Generation: g, Open: open})
		}
		if !reported {
			t.Errorf("generation %s: the provider's answer is not reported", g)
		}
	}
}
