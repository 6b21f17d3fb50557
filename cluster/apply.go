package cluster

import (
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"
)

// apply applies a note to the view and returns the resulting events.
func (g *Gossip) apply(n note) []Event {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch n.kind {
	case noteAlive:
		return g.applyAliveLocked(n)
	case noteGone:
		return g.applyGoneLocked(n)
	case noteUnresponsive:
		if g.mu.suspected[n.name] != n.death {
			return nil // gossip has newer information
		}
		delete(g.mu.suspected, n.name)
		return g.removeLocked(*n.death, Dead)
	case noteGoodbye:
		if d := g.mu.suspected[n.name]; d != nil { // do not wait for the probe to fail: a leaving node still answers
			delete(g.mu.suspected, n.name)
			return g.removeLocked(*d, Left)
		}
		_, repeated := g.mu.left[n.name]
		if live, known := g.mu.live.nodes[n.name]; known && !repeated {
			g.mu.left[n.name] = g.mu.announced[n.name].End
			return g.removeLocked(note{name: n.name, gossip: live.address, meta: live.meta}, Left)
		}
		return nil
	case noteAnnounced:
		return g.applyAnnouncementLocked(n.meta)
	case noteAck:
		g.applyAckLocked(n)
		return nil
	case noteEchoRequest, noteEchoReply:
		g.applyEchoLocked(n)
		return nil
	case noteLook:
		return g.lookLocked(n.name)
	case noteHere:
		return g.stepLocked(n.member, Answered{n.member.Name, n.member.Incarnation})
	case noteActorsHere:
		return g.stepLocked(n.member, AnsweredActors{n.member.Name, n.member.Incarnation})
	case noteNotReached:
		g.applyComplaintLocked(n.meta)
		return nil
	}
	panic(fmt.Sprintf("cluster: unknown note %d", n.kind))
}

func (g *Gossip) applyAliveLocked(n note) []Event {
	g.mu.live.put(n.name, n.gossip, n.meta)
	delete(g.mu.lost, n.gossip)
	delete(g.mu.suspected, n.name)
	if _, left := g.mu.left[n.name]; left { // a metadata update may arrive after the goodbye
		return nil
	}
	m, err := g.admit(n)
	if errors.Is(err, errNoTLS) {
		g.refusePlainLocked(m)
		return nil
	}
	if err != nil {
		g.log.Warn("not a member of this cluster", zap.String("gossip_name", n.name),
			zap.String("gossip", n.gossip), zap.Error(err))
		return nil
	}
	events, held := g.holdUnreachedLocked(n, m)
	if held {
		return events
	}
	events = append(events, g.recordAnnouncementLocked(n.name, m, n.meta)...)
	events = append(events, g.stepLocked(m, Alive{m})...)
	if _, up := g.mu.view.member(m.Name, m.Incarnation); up {
		return events
	}
	if v := g.mu.view.around(m); len(v.Rivals(m)) == 0 && !g.again.checkAndRecord("name "+m.Name) {
		g.log.Warn("held back: a node has the same name as a member, and cannot join while that member is alive: give each its own name, as with KVFERRY_NAME",
			zap.Stringer("member", m), zap.String("actors", m.Address), zap.String("gossip", m.Gossip),
			zap.Stringers("with", v.Against(m)))
	}
	return events
}

// applyGoneLocked handles gossip's report that a node is gone. A report of death may come from a node that
// was itself cut off, so the node is probed first.
func (g *Gossip) applyGoneLocked(n note) []Event {
	g.lostMember.Store(true) // set now, or rejoin may warn that this node is alone while the probe runs
	g.mu.live.remove(n.name)
	if _, leaving := g.mu.left[n.name]; leaving {
		delete(g.mu.left, n.name)
		return g.removeLocked(n, Left)
	}
	if len(g.mu.lost) < lostMax {
		g.mu.lost[n.gossip] = time.Now()
	}
	if g.mu.suspected[n.name] != nil {
		return nil
	}
	m, err := g.admit(n)
	if err != nil || g.mu.closing || !g.mu.view.isUp(m) {
		return g.removeLocked(n, Dead)
	}
	g.mu.suspected[n.name] = &n
	g.asking.Go(func() { g.confirmDeath(&n, m) })
	return nil
}

// removeLocked removes a node from the view.
func (g *Gossip) removeLocked(n note, reason Reason) []Event {
	delete(g.mu.announced, n.name)
	delete(g.mu.echoed, n.name)
	m, err := g.admit(n)
	if err != nil {
		return nil // it never was a member, which has been logged
	}
	return g.stepLocked(m, Gone{m.Name, m.Incarnation, reason})
}

// stepLocked updates the view with a change that concerns m, and returns the events. If a member has
// announced its engines, an Announced event follows its Up event.
func (g *Gossip) stepLocked(m Member, c Change) []Event {
	affected, changes := g.mu.view.step(m, c)
	g.contestLocked(affected.Claimants())
	var events []Event
	for _, event := range changes {
		events = append(events, event)
		switch e := event.(type) {
		case Up:
			g.log.Info("member up", zap.Stringer("member", e.Member),
				zap.String("actors", e.Member.Address), zap.String("gossip", e.Member.Gossip))
			g.checkOwnReach(e.Member)
			if a, ok := g.mu.announced[gossipName(e.Member)]; ok {
				events = append(events, a.event(e.Member))
			}
		case Down:
			g.lostMember.Store(true)
			g.log.Info("member down", zap.Stringer("member", e.Member), zap.Stringer("reason", e.Reason))
		}
	}
	return events
}

// admit returns the member that a note describes, or why it does not belong to this cluster. It returns the member with errNoTLS too.
func (g *Gossip) admit(n note) (Member, error) {
	m, err := parseMeta(n.meta)
	if err != nil {
		return Member{}, err
	}
	m.Gossip = n.gossip
	switch {
	case gossipName(m) != n.name:
		return Member{}, fmt.Errorf("gossip name: got %q, want %q", n.name, gossipName(m))
	case m.Label != g.self.Label:
		return Member{}, fmt.Errorf("label: got %q, want %q", m.Label, g.self.Label)
	case !m.Speaks(g.self):
		return Member{}, fmt.Errorf("protocol versions: got %d to %d, want one of %d to %d",
			m.VersionMin, m.VersionMax, g.self.VersionMin, g.self.VersionMax)
	case g.config.NeedsTLS && !m.tls:
		return m, errNoTLS
	}
	return m, nil
}
