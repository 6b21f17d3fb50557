package cluster

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"go.uber.org/zap"
)

// formerLife is how long the former incarnation of a node that was restarted may claim its
// address without a warning. Gossip takes seconds to call that dead, and more of them
// the larger the cluster is.
const formerLife = 30 * time.Second

// askWait is how long a process at an address of actors has to say who it is.
const askWait = 2 * time.Second

// claimsMax bounds how many nodes are remembered that claimed the address of another one.
const claimsMax = 1024

// claimant is a node that claims the address of a member.
type claimant struct {
	since time.Time
	asked bool // a goroutine asks it now
}

// isNew reports whether a claimant may be a former process at that address, which gossip has
// yet to call dead.
func (c *claimant) isNew() bool { return time.Since(c.since) < formerLife }

// contestLocked has each node asked that claims the address of a member and is not asked
// yet.
func (g *Gossip) contestLocked() {
	if g.mu.closing {
		return
	}
	for _, m := range g.mu.view.Claimants() {
		name := gossipName(m)
		c := g.mu.claimants[name]
		if c == nil {
			if len(g.mu.claimants) >= claimsMax {
				clear(g.mu.claimants) // those that are asked end by themselves
			}
			c = &claimant{since: time.Now()}
			g.mu.claimants[name] = c
		}
		if !c.asked {
			c.asked = true
			g.asking.Go(func() { g.contest(m, c) })
		}
	}
}

// contest asks a node that claims the address of a member until it has answered there, or
// claims it no more. Gossip may call the member dead meanwhile, which decides it too.
func (g *Gossip) contest(m Member, c *claimant) {
	for wait := g.config.Timing.ProbeInterval; ; wait = min(2*wait, g.config.Timing.Rejoin) {
		rivals := g.rivals(m, c)
		if len(rivals) == 0 {
			return
		}
		if slices.Contains(rivals, g.self) {
			g.contestOwn(m, c)
		} else {
			g.contestOthers(m, c, rivals)
		}
		select {
		case <-time.After(wait):
		case <-g.stopped:
			return
		}
	}
}

// rivals returns the members whose address a node claims. If there are none any more, the
// node is not asked any more either.
func (g *Gossip) rivals(m Member, c *claimant) []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	if slices.Contains(g.mu.view.Claimants(), m) && !g.mu.closing {
		return g.mu.view.Rivals(m)
	}
	c.asked = false
	return nil
}

// contestOthers asks at each address that a node shares with other members which process is there.
func (g *Gossip) contestOthers(m Member, c *claimant, rivals []Member) {
	here := g.answers(m)
	var actors []Member // that share the address of actors alone
	for _, r := range rivals {
		switch {
		case !sameGossip(m, r):
			actors = append(actors, r)
		case here:
			g.inbox.put(note{kind: noteHere, member: m})
		case g.answers(r):
			former := m.Name == r.Name || m.Incarnation < r.Incarnation
			if former && c.isNew() || g.again.said(gossipName(m)) {
				return
			}
			g.log.Warn("a node claims the address of another one, which answers there, and is no member before it has one of its own: correct its --advertise",
				zap.Stringer("member", m), zap.String("actors", m.Address), zap.String("gossip", m.Gossip), zap.Stringer("answers", r))
			return
		}
	}
	if here && len(actors) > 0 {
		g.contestActors(m, actors)
	}
}

// contestActors asks the process at an address of actors who it is. Where it does not say,
// likelier decides. Without an answer nobody is replaced.
func (g *Gossip) contestActors(m Member, rivals []Member) {
	there, err := g.askActors(m.Address)
	if err != nil {
		return
	}
	why := "node " + there + " is there"
	if there == "" {
		there = m.String()
		for _, r := range rivals {
			if likelier(r, m) && g.answers(r) {
				there, why = r.String(), "node "+r.String()+" tells that address too"
			}
		}
	}
	if there == m.String() {
		g.inbox.put(note{kind: noteActorsHere, member: m})
		return
	}
	g.sayNotReached(m, settingActors, m.Address, why)
}

// askActors asks the process at an address of actors who it is. "": it does not say.
func (g *Gossip) askActors(address string) (string, error) {
	if g.config.AskActors == nil {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), askWait)
	defer cancel()
	go func() {
		select {
		case <-g.stopped:
			cancel()
		case <-ctx.Done():
		}
	}()
	return g.config.AskActors(ctx, address)
}

// likelier reports whether, of two nodes that tell one address of actors, the first is the one that
// is there, as far as their addresses say.
func likelier(a, b Member) bool {
	atHome := func(m Member) bool {
		host, _, _ := net.SplitHostPort(m.Address) // checkAddress took it
		gossip, _, _ := net.SplitHostPort(m.Gossip)
		return host == gossip
	}
	if home := atHome(a); home != atHome(b) {
		return home
	}
	return a.Incarnation < b.Incarnation
}

// contestOwn says that another node claims the address of this one, unless that may be
// a former incarnation.
func (g *Gossip) contestOwn(m Member, c *claimant) {
	if m.Name == g.self.Name && c.isNew() {
		return
	}
	setting := "--advertise"
	if !sameGossip(m, g.self) {
		setting = settingActors
		if !g.answers(m) || g.contestOwnActors(m) {
			return
		}
	}
	if g.again.said(gossipName(m)) {
		return
	}
	at, _ := netip.ParseAddrPort(m.Gossip) // else it is no address of this machine
	g.log.Error("another node has the address that this one advertises, and only one of them can be reached there: correct "+setting+
		" of the one that is elsewhere", zap.Stringer("this", g.self), zap.Stringer("other", m), zap.String("actors", m.Address),
		zap.String("gossip", m.Gossip), zap.Bool("local_address", thisMachine.has(at.Addr())))
}

// contestOwnActors asks at this node's own address of actors which process is there, says which of
// the two nodes has a wrong setting, and reports whether there was an answer. Address translation may
// not lead back to this node: that is no error.
func (g *Gossip) contestOwnActors(m Member) bool {
	there, err := g.askActors(g.self.Address)
	switch {
	case err != nil || there == "":
		return false
	case there == g.self.String():
		g.sayNotReached(m, settingActors, m.Address, "node "+there+" is there")
	default:
		g.sayOwnSetting(settingActors, g.self.Address, "node "+there+" is there", g.self.String())
	}
	return true
}

// checkOwnReach says that a member cannot reach this node, where it is plain from the two
// addresses.
func (g *Gossip) checkOwnReach(m Member) {
	own, err := netip.ParseAddrPort(g.self.Gossip)
	if err != nil || !own.Addr().IsLoopback() || !thisMachine.isElsewhere(m.Gossip) {
		return
	}
	if !g.again.said("own address") {
		g.log.Error("this node tells others an address that only its own machine reaches, and a member is on another one: set --advertise, or --bind",
			zap.Stringer("address", own), zap.Stringer("member", m), zap.String("gossip", m.Gossip))
	}
}
