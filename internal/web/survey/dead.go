package survey

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"kvferry/cluster"
	"kvferry/internal/observe/status"
	"kvferry/internal/succession"
	"kvferry/messages"
	"kvferry/pairing"
)

// deaths lists the nodes that have died. Gossip forgets them at once, and a cluster that has lost a node must not look healthy.
type deaths struct {
	mu      sync.Mutex
	list    []death             // oldest first
	excused []excuse            // oldest first
	members map[string]lifetime // by name
	nodes   *succession.Ledger  // of the members that have engines
}

// lifetime is what a member has announced.
type lifetime struct {
	roles [2]bool // prefill, decode: of its latest engines
	end   cluster.End
}

type death struct {
	status.Member
	id    messages.Node
	roles [2]bool
}

// deadState is the state of a member that has died.
const deadState = "dead"

// end says how a node has gone, as far as this node knows.
type end uint8

const (
	died      end = iota // or has not gone at all
	stopped              // as planned
	dismissed            // another node or an operator has said that it is not missed
)

type excuse struct {
	id  messages.Node
	end end
	at  time.Time
}

func idOf(m cluster.Member) messages.Node {
	return messages.Node{Name: m.Name, Incarnation: m.Incarnation}
}

// kindOf returns the kind of a node with the given roles. Gossip tells no models.
func kindOf(roles [2]bool) succession.Kind { return succession.Kind{Role: fmt.Sprint(roles)} }

// OnGossip notes a change of the members. It does not block.
func (s *Survey) OnGossip(event cluster.Event) {
	s.dead.mu.Lock()
	defer s.dead.mu.Unlock()
	s.dead.step(time.Now(), event)
}

// step lists a node that has died, unless it had announced its end, and one that left because its engines were lost. A node
// ends the death of its namesake. With its first engines it may replace a node that had the same roles, as a new pod does.
func (d *deaths) step(now time.Time, event cluster.Event) {
	if d.members == nil {
		d.members = map[string]lifetime{}
		d.nodes = succession.New(pairing.LossShown, pairing.LossesMost)
	}
	d.list = slices.DeleteFunc(d.list, func(m death) bool { return now.Sub(m.Died) >= pairing.LossShown })
	switch e := event.(type) {
	case cluster.Up:
		if i := slices.IndexFunc(d.list, func(m death) bool { return m.Name == e.Member.Name }); i >= 0 {
			d.nodes.Run(now, e.Member.Name, kindOf(d.list[i].roles))
			d.list = slices.Delete(d.list, i, i+1)
		}
		d.members[e.Member.Name] = lifetime{}
		d.excused = slices.DeleteFunc(d.excused, func(x excuse) bool { return x.id == idOf(e.Member) })
	case cluster.Announced:
		life, roles := d.members[e.Member.Name], [2]bool{e.Engines.Prefill, e.Engines.Decode}
		if roles != [2]bool{} {
			d.nodes.Run(now, e.Member.Name, kindOf(roles))
		} else if e.Engines.End == cluster.Planned {
			d.nodes.Stop(now, e.Member.Name)
		}
		d.members[e.Member.Name] = lifetime{cmp.Or(roles, life.roles), e.Engines.End}
	case cluster.Down:
		m, life := e.Member, d.members[e.Member.Name]
		delete(d.members, m.Name)
		if e.Reason == cluster.Dead && life.end != cluster.Planned || e.Reason == cluster.Left && life.end == cluster.Lost {
			dead := status.Member{Name: m.Name, Gossip: m.Gossip, State: deadState, Died: now, Protocol: m.VersionMax}
			d.list = lastOf(append(d.list, death{dead, idOf(m), life.roles}), pairing.LossesMost)
			d.nodes.Lose(now, m.Name, kindOf(life.roles))
		} else {
			d.nodes.Stop(now, m.Name)
			if e.Reason == cluster.Left || life.end == cluster.Planned {
				d.excused = lastOf(append(d.excused, excuse{idOf(m), stopped, now}), pairing.LossesMost)
			}
		}
	}
}

func (d *deaths) endOf(now time.Time, id messages.Node) end {
	d.mu.Lock()
	defer d.mu.Unlock()
	if i := slices.IndexFunc(d.excused, func(x excuse) bool { return x.id == id && now.Sub(x.at) < pairing.LossShown }); i >= 0 {
		return d.excused[i].end
	}
	return died
}

// dismiss ends the deaths of the nodes that it is told to.
func (d *deaths) dismiss(now time.Time, named func(messages.Node) bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.list = slices.DeleteFunc(d.list, func(m death) bool {
		if !named(m.id) {
			return false
		}
		d.nodes.Forget(m.Name)
		d.excused = lastOf(append(d.excused, excuse{m.id, dismissed, now}), pairing.LossesMost)
		return true
	})
}

func (d *deaths) shows(now time.Time, m death) bool {
	return now.Sub(m.Died) < pairing.LossShown && !d.nodes.Replaced(m.Name)
}

// ids returns the nodes that died within pairing.LossShown, and have not been replaced.
func (d *deaths) ids(now time.Time) (list []messages.Node) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, dead := range d.list {
		if d.shows(now, dead) {
			list = append(list, dead.id)
		}
	}
	return list
}

// recent returns the nodes that died within pairing.LossShown, have not been replaced, and are not among the members.
func (d *deaths) recent(now time.Time, members []status.Member) (list []status.Member) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, dead := range d.list {
		if d.shows(now, dead) && !slices.ContainsFunc(members, func(m status.Member) bool { return m.Name == dead.Name }) {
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
