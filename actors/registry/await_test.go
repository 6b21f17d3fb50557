package registry

import (
	"strings"
	"testing"

	"kvferry/actors"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// A new engine loses its rank to an engine that another node attached earlier. An AwaitHeard that
// arrives after the loss gets an error that names the conflict.
func TestAwaitHeardFailsIfTheEngineIsAlreadyLost(t *testing.T) {
	e := newFixture(t)
	second := described(t, "d", messages.Role_ROLE_DECODE, 1, 2)[0]
	second.Engine.Incarnation = 2
	e.send(&actors.AttachEngine{Reply: e.recorder, Description: second})
	other := messages.Node{Name: "other", Incarnation: 1}
	e.send(&actors.LinkUp{Node: other, Address: "other:1", Generation: rdma.Generation{Number: 1}})
	e.send(&actors.FromPeer{Node: other, Body: &messages.Catalog{Version: 1, Parts: 1, Engines: described(t, "d", messages.Role_ROLE_DECODE, 1, 2)}})
	e.send(&actors.FromPeer{Node: other, Body: &messages.CatalogAck{Version: 1 << 62}})
	answer := make(chan error, 1)
	e.send(&AwaitHeard{Engine: second.GetEngine().Engine(), Reply: func(err error) { answer <- err }})
	if err := <-answer; err == nil || !strings.Contains(err.Error(), "its place is held by") || !strings.Contains(err.Error(), "other#1") {
		t.Errorf("got %v, want an error that names the conflicting node", err)
	}
}
