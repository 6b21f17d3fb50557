package observe_test

import (
	"testing"

	"kvferry/actors/observe"
	"kvferry/actors/observe/status"
	"kvferry/messages"
)

func TestRailsOutliveAnIdleConnectionButNotALostOne(t *testing.T) {
	for next, kept := range map[status.Link]bool{
		{State: "idle", Provider: "verbs"}: true, {State: "suspect", Provider: "verbs"}: true,
		{State: "down", Provider: "verbs"}: false, {State: "up", Provider: "tcp"}: false,
	} {
		r, peer := observe.NewRecorder("a"), messages.Node{Name: "b"}
		r.SetLink(peer, status.Link{State: "up", Provider: "verbs"})
		r.UpdateRails(func(messages.Node) *status.Rails { return &status.Rails{} })
		r.UpdateRails(func(messages.Node) *status.Rails { return nil }) // the session ends before the link reports it
		if r.SetLink(peer, next); (r.Links()[0].Rails != nil) != kept {
			t.Errorf("%+v: got rails %v, want them kept: %v", next, r.Links()[0].Rails, kept)
		}
	}
}
