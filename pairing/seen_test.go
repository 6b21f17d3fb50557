package pairing

import (
	"reflect"
	"testing"

	"kvferry/kv"
	"kvferry/messages"
)

// Seen reports a prefill instance when it appears and when it is gone. Without SeeAll it
// does so only if the engines choose their own pages (see kv.FactPages). It never reports
// a decode instance.
func TestSeeAllReportsEveryPrefillInstance(t *testing.T) {
	const prefill, decode = messages.Role_ROLE_PREFILL, messages.Role_ROLE_DECODE
	self, peer := messages.Node{Name: "a", Incarnation: 1}, messages.Node{Name: "b", Incarnation: 1}
	for _, c := range []struct {
		role              messages.Role
		own, seeAll, seen bool
	}{
		{role: prefill},
		{role: prefill, seeAll: true, seen: true},
		{role: prefill, own: true, seen: true},
		{role: prefill, own: true, seeAll: true, seen: true},
		{role: decode, seeAll: true},
		{role: decode, own: true},
	} {
		engine := alone("i", c.role, 1)
		if c.own {
			engine.Model.Facts = []*messages.Fact{{Name: kv.FactPages}}
		}
		catalog := &messages.Catalog{Version: 1, Parts: 1, Engines: []*messages.EngineDescription{engine}}
		d := NewDirectory(DirectoryConfig{Self: self, SeeAll: c.seeAll})
		var got, want []Seen
		for _, ev := range []DirectoryEvent{CatalogReceived{From: peer, Catalog: catalog}, LinkLost{Node: peer}} {
			for _, e := range d.Step(epoch, ev) {
				if seen, ok := e.(Seen); ok {
					got = append(got, seen)
				}
			}
		}
		if c.seen {
			members := []messages.Member{{Engine: engine.Engine.Engine(), Node: peer}}
			want = []Seen{{Instance: "i", DP: 1, Members: members}, {Instance: "i"}}
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%+v: got %v, want %v", c, got, want)
		}
	}
}
