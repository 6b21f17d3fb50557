package survey

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/cluster"
	"kvferry/pairing"
)

// deaths lists the nodes that have died. Gossip forgets them at once, and a cluster that has lost a node must not look healthy.
type deaths struct {
	mu      sync.Mutex
	list    []death             // oldest first
	members map[string]lifetime // by name
}

// roles says whether a node has prefill engines, and whether it has decode engines.
type roles [2]bool

// lifetime is what a member has announced.
type lifetime struct {
	roles roles // of its latest engines
	end   cluster.End
}

type death struct {
	status.Member
	roles roles
}

// deadState is the state of a member that has died.
const deadState = "dead"

// OnGossip notes a change of the members. It does not block.
func (s *Survey) OnGossip(event cluster.Event) {
	s.dead.mu.Lock()
	defer s.dead.mu.Unlock()
	s.dead.step(time.Now(), event)
}

// step lists a node that has died, unless it had announced its end, and one that left because its engines were lost. A node
// ends the death of its namesake. Otherwise its first engines end the oldest death of a node with the same roles, as a new pod's do.
func (d *deaths) step(now time.Time, event cluster.Event) {
	if d.members == nil {
		d.members = map[string]lifetime{}
	}
	d.list = slices.DeleteFunc(d.list, func(m death) bool { return now.Sub(m.Died) >= pairing.LossShown })
	switch e := event.(type) {
	case cluster.Up:
		d.members[e.Member.Name] = lifetime{roles: d.endFirst(func(m death) bool { return m.Name == e.Member.Name })}
	case cluster.Announced:
		had, has := d.members[e.Member.Name].roles, roles{e.Engines.Prefill, e.Engines.Decode}
		if has != had && has != (roles{}) {
			d.endFirst(func(m death) bool { return m.roles == has })
		}
		d.members[e.Member.Name] = lifetime{cmp.Or(has, had), e.Engines.End}
	case cluster.Down:
		m, life := e.Member, d.members[e.Member.Name]
		delete(d.members, m.Name)
		if e.Reason == cluster.Dead && life.end != cluster.Planned || e.Reason == cluster.Left && life.end == cluster.Lost {
			dead := status.Member{Name: m.Name, Gossip: m.Gossip, State: deadState, Died: now, Protocol: m.VersionMax}
			d.list = lastOf(append(d.list, death{dead, life.roles}), pairing.LossesMost)
		}
	}
}

// endFirst ends the oldest death that matches, and returns the roles of its node.
func (d *deaths) endFirst(matches func(death) bool) (had roles) {
	if i := slices.IndexFunc(d.list, matches); i >= 0 {
		had = d.list[i].roles
		d.list = slices.Delete(d.list, i, i+1)
	}
	return had
}

func (d *deaths) dismiss(names []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.list = slices.DeleteFunc(d.list, func(m death) bool { return slices.Contains(names, m.Name) })
}

// recent returns the nodes that died within pairing.LossShown, and are not among the members.
func (d *deaths) recent(now time.Time, members []status.Member) (list []status.Member) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, dead := range d.list {
		if now.Sub(dead.Died) < pairing.LossShown && !slices.ContainsFunc(members, func(m status.Member) bool { return m.Name == dead.Name }) {
			list = append(list, dead.Member)
		}
	}
	return list
}

// Dead returns the nodes that have died recently.
func (s *Survey) Dead() []status.Member { return s.dead.recent(time.Now(), nil) }

// withHosts adds, as dead, the nodes of lost engines that are no members. They may have died before this node started.
func withHosts(members []status.Member, engines []status.Engine) []status.Member {
	for _, e := range engines {
		if e.State == status.Lost && !slices.ContainsFunc(members, func(m status.Member) bool { return m.Name == e.Node }) {
			members = append(members, status.Member{Name: e.Node, State: deadState, Died: e.LostAt})
		}
	}
	return members
}

// lostEngines returns each rank that some node reports as lost, once, unless it is attached to a node that answers.
func lostEngines(all []result) (lost []status.Engine) {
	listed := map[[2]string]bool{}
	for _, r := range all {
		for _, e := range r.Node.Engines {
			listed[[2]string{e.Instance, e.Rank}] = true
		}
	}
	for _, r := range all {
		for _, e := range r.Node.Lost {
			if key := [2]string{e.Instance, e.Rank}; !listed[key] {
				listed[key], e.State = true, status.Lost
				lost = append(lost, e)
			}
		}
	}
	return lost
}
