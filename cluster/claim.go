package cluster

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"time"

	"go.uber.org/zap"
)

// formerLife is how long the previous incarnation of a restarted node may claim its address without a
// warning. Gossip takes seconds to declare it dead, and longer in large clusters.
const formerLife = 30 * time.Second

// askWait is how long the process at an actor address has to identify itself.
// That takes a connection and a round trip.
const askWait = 2 * time.Second

// claimsMax limits how many claimants are remembered.
const claimsMax = 1024

// claimant is a node that claims the address of a member.
type claimant struct {
	since time.Time
	asked bool // a goroutine is probing it
}

// isNew reports whether the claimant may be a former process at that address that gossip has not yet
// declared dead.
func (c *claimant) isNew() bool { return time.Since(c.since) < formerLife }

// contestLocked starts probing each claimant that is not being probed yet.
func (g *Gossip) contestLocked(claimants []Member) {
	if g.mu.closing {
		return
	}
	for _, m := range claimants {
		name := gossipName(m)
		c := g.mu.claimants[name]
		if c == nil {
			if len(g.mu.claimants) >= claimsMax {
				clear(g.mu.claimants) // running probes end by themselves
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

// contest probes a claimant until it answers at the contested address or no longer claims it. The conflict
// also ends if gossip reports the death of the member that holds the address.
func (g *Gossip) contest(m Member, c *claimant) {
	for wait := g.config.Timing.ProbeInterval; ; wait = min(2*wait, g.config.Timing.Rejoin) {
		rivals := g.rivals(m, c)
		if len(rivals) == 0 {
			return
		}
		if slices.Contains(rivals, g.self) {
			g.contestOwn(m, c)
		} else if g.contestOthers(m, c, rivals) {
			wait = formerLife // probe rarely: after a mass restart, hundreds of old incarnations are claimants
		}
		select {
		case <-time.After(wait):
		case <-g.stopped:
			return
		}
	}
}

// rivals returns the members whose address a node claims. If none is left, it marks the probing as ended.
func (g *Gossip) rivals(m Member, c *claimant) []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	if v := g.mu.view.around(m); slices.Contains(v.Claimants(), m) && !g.mu.closing {
		return v.Rivals(m)
	}
	c.asked = false
	return nil
}

// contestOthers finds out which process is at each address that a node shares with other members. It
// reports whether the node is merely the previous incarnation of a member that answers there.
func (g *Gossip) contestOthers(m Member, c *claimant, rivals []Member) (restarted bool) {
	here := g.answers(m)
	var actors []Member // rivals that share only the actor address
	for _, r := range rivals {
		switch {
		case !sameGossip(m, r):
			actors = append(actors, r)
		case here:
			g.inbox.put(note{kind: noteHere, member: m})
		case g.answers(r):
			former := m.Name == r.Name || m.Incarnation < r.Incarnation
			if former && c.isNew() || g.again.checkAndRecord(gossipName(m)) {
				return m.Name == r.Name && m.Incarnation < r.Incarnation
			}
			g.log.Warn("a node cannot join because it claims the address of a live member: correct its --advertise",
				zap.Stringer("member", m), zap.String("actors", m.Address), zap.String("gossip", m.Gossip), zap.Stringer("answers", r))
			return false
		}
	}
	if here && len(actors) > 0 {
		g.contestActors(m, actors)
	}
	return false
}

// contestActors asks the process at an actor address for its identity. If the process answers without an
// identity, contestActors guesses the owner of the address (see likelier). If the process does not answer,
// no member is replaced.
func (g *Gossip) contestActors(m Member, rivals []Member) {
	there, err := g.askActors(m.Address, askWait)
	if err != nil {
		return
	}
	why := "node " + there + " answers at that address"
	if there == "" {
		there = m.String()
		for _, r := range rivals {
			if likelier(r, m) && g.answers(r) {
				there, why = r.String(), "node "+r.String()+" also advertises that address"
			}
		}
	}
	if there == m.String() {
		g.inbox.put(note{kind: noteActorsHere, member: m})
		return
	}
	g.reportUnreachable(m, settingActors, m.Address, why)
}

// askActors returns the identity of the process at an actor address, or "" if it reports none.
func (g *Gossip) askActors(address string, wait time.Duration) (string, error) {
	if g.config.AskActors == nil {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), wait)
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

// likelier reports whether a is more likely than b to own the actor address that both advertise.
func likelier(a, b Member) bool {
	atHome := func(m Member) bool {
		host, _, _ := net.SplitHostPort(m.Address) // validated by checkAddress
		gossip, _, _ := net.SplitHostPort(m.Gossip)
		return host == gossip
	}
	if home := atHome(a); home != atHome(b) {
		return home
	}
	return a.Incarnation < b.Incarnation
}

// contestOwn logs that another node claims this node's address, unless it may be a previous incarnation.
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
	if g.again.checkAndRecord(gossipName(m)) {
		return
	}
	at, _ := netip.ParseAddrPort(m.Gossip) // an invalid address counts as not local
	g.log.Error("another node advertises the same address as this node: correct "+setting+
		" on the node that does not own the address", zap.Stringer("this", g.self), zap.Stringer("other", m), zap.String("actors", m.Address),
		zap.String("gossip", m.Gossip), zap.Bool("local_address", thisMachine.has(at.Addr())))
}

// contestOwnActors asks which process is at this node's own actor address, logs which node has the wrong
// setting, and reports whether it got an answer. Behind NAT there may be none, which is not an error.
func (g *Gossip) contestOwnActors(m Member) bool {
	there, err := g.askActors(g.self.Address, askWait)
	switch {
	case err != nil || there == "":
		return false
	case there == g.self.String():
		g.reportUnreachable(m, settingActors, m.Address, "node "+there+" answers at that address")
	default:
		g.logOwnUnreachable(settingActors, g.self.Address, "node "+there+" answers at that address", g.self.String())
	}
	return true
}

// checkOwnReach logs an error if this node advertises loopback to a member on another host.
func (g *Gossip) checkOwnReach(m Member) {
	own, err := netip.ParseAddrPort(g.self.Gossip)
	if err != nil || !own.Addr().IsLoopback() || !thisMachine.isElsewhere(m.Gossip) {
		return
	}
	if !g.again.checkAndRecord("own address") {
		g.log.Error("this node advertises a loopback address, but a member is on another host: set --advertise, or --bind",
			zap.Stringer("address", own), zap.Stringer("member", m), zap.String("gossip", m.Gossip))
	}
}
