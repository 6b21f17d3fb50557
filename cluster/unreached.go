package cluster

import (
	"errors"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"go.uber.org/zap"
)

// unreachedKeep is how long a node without a route is remembered after gossip last reported it alive. Other
// nodes reach it, so gossip alternates between dead and alive.
const unreachedKeep = time.Minute

// Unreached reports a node that other nodes know, but to which this host has no route, for example because
// their IP versions differ. The node is not a member until a route exists. The event repeats when the node's
// instances change. When the node becomes reachable or is gone, a last event follows with Over set to true.
type Unreached struct {
	Member    Member
	Instances []string // with engines on the node
	Why       string   // with both addresses
	Over      bool
}

func (Unreached) event() {}

// unreached is a node to which this host has no route.
type unreached struct {
	note     note // gossip's latest report
	heard    time.Time
	reported Unreached
}

// checkRoute returns an error if this host has no route to an address.
func (m machine) checkRoute(address string) error {
	if _, err := netip.ParseAddrPort(address); err != nil {
		return nil
	}
	_, err := m.route(address)
	for _, no := range []error{syscall.ENETUNREACH, syscall.EADDRNOTAVAIL, syscall.EAFNOSUPPORT} {
		if errors.Is(err, no) {
			return no
		}
	}
	return nil
}

// checkRoute returns an error if this host has no route to a node that is not yet a member. Gossip itself
// detects members that become unreachable.
func (g *Gossip) checkRoute(m Member) error {
	if g.config.Transport != nil || g.mu.view.isUp(m) {
		return nil
	}
	return thisMachine.checkRoute(m.Gossip)
}

// holdUnreachedLocked keeps a node without a route out of the view, and reports whether it did.
func (g *Gossip) holdUnreachedLocked(n note, m Member) (reported []Event, held bool) {
	why := g.checkRoute(m)
	old := g.mu.unreached[n.name]
	if why == nil {
		if old == nil {
			return nil, false
		}
		delete(g.mu.unreached, n.name)
		old.reported.Over = true
		return []Event{old.reported}, false
	}
	if len(g.mu.unreached) >= lostMax && old == nil {
		return nil, true
	}
	u := &unreached{note: n, heard: time.Now(), reported: Unreached{
		Member: m, Instances: instancesOf(n.meta),
		Why: "node " + g.self.String() + " at " + g.self.Gossip + " cannot reach node " + m.String() + " at " + m.Gossip + ": " + why.Error(),
	}}
	g.mu.unreached[n.name] = u
	if old == nil {
		g.log.Error("this machine has no route to the address of a node, so that node is not a member here: both need an IP version and a network in common; "+
			"with several addresses, set --advertise to one that all nodes can reach", zap.Stringer("member", m), zap.String("at", m.Gossip),
			zap.String("from", g.self.Gossip), zap.Error(why))
	}
	if old != nil && slices.Equal(old.reported.Instances, u.reported.Instances) {
		return nil, true
	}
	return []Event{u.reported}, true
}

// lookAgain schedules a new route check for each node that had no route.
func (g *Gossip) lookAgain() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, u := range g.mu.unreached {
		g.inbox.put(note{kind: noteLook, name: u.note.name})
	}
}

// lookLocked checks for a route to one node.
func (g *Gossip) lookLocked(name string) []Event {
	u := g.mu.unreached[name]
	_, alive := g.mu.live.nodes[name]
	switch {
	case u == nil:
		return nil
	case alive && g.checkRoute(u.reported.Member) == nil:
		return g.applyAliveLocked(u.note)
	case alive:
		u.heard = time.Now()
	case time.Since(u.heard) > unreachedKeep:
		delete(g.mu.unreached, name)
		u.reported.Over = true
		return []Event{u.reported}
	}
	return nil
}
