package survey

import (
	"slices"
	"sync"
	"time"

	"kvferry/cluster"
	"kvferry/internal/observe/status"
)

// deaths lists the nodes that gossip has declared dead, oldest first. Gossip forgets them at once, and
// a cluster that has lost a node must not look healthy.
type deaths struct {
	mu   sync.Mutex
	list []status.Member
}

// OnGossip notes a change of the members. It does not block.
func (s *Survey) OnGossip(event cluster.Event) {
	s.dead.mu.Lock()
	defer s.dead.mu.Unlock()
	switch e := event.(type) {
	case cluster.Up:
		s.dead.list = slices.DeleteFunc(s.dead.list, func(m status.Member) bool { return m.Name == e.Member.Name })
	case cluster.Down:
		if m := e.Member; e.Reason == cluster.Dead {
			dead := status.Member{Name: m.Name, Gossip: m.Gossip, State: "dead", Died: time.Now(), Protocol: m.VersionMax}
			s.dead.list = lastOf(append(s.dead.list, dead), deadMost)
		}
	}
}

// recent returns the nodes that died within deadShown and are not among the members.
func (d *deaths) recent(now time.Time, members []status.Member) []status.Member {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(d.list), func(dead status.Member) bool {
		return now.Sub(dead.Died) > deadShown || slices.ContainsFunc(members, func(m status.Member) bool { return m.Name == dead.Name })
	})
}
