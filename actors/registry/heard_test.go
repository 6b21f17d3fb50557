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
func TestWhoAsksLateIsToldThatTheEngineIsLost(t *testing.T) {
	e := newEars(t)
	second := described(t, "d", messages.Role_ROLE_DECODE, 1, 2)[0]
	second.Engine.Incarnation = 2
	e.tell(&actors.AttachEngine{Reply: e.ear, Description: second})
	other := messages.Node{Name: "other", Incarnation: 1}
	e.tell(&actors.LinkUp{Node: other, Address: "other:1", Generation: rdma.Generation{Number: 1}})
	e.tell(&actors.FromPeer{Node: other, Body: &messages.Catalog{Version: 1, Parts: 1, Engines: described(t, "d", messages.Role_ROLE_DECODE, 1, 2)}})
	e.tell(&actors.FromPeer{Node: other, Body: &messages.CatalogAck{Version: 1 << 62}})
	answer := make(chan error, 1)
	e.tell(&AwaitHeard{Engine: second.GetEngine().Engine(), Reply: func(err error) { answer <- err }})
	if err := <-answer; err == nil || !strings.Contains(err.Error(), "its place is held by") || !strings.Contains(err.Error(), "other#1") {
		t.Errorf("got %v, want who has the place", err)
	}
}
