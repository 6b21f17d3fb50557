package cluster

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// lostMax bounds how many dead members' addresses are remembered.
const lostMax = 1024

// joinsMax is how many addresses are tried at once.
const joinsMax = 8

// apply applies a note to the view and returns the resulting events.
func (g *Gossip) apply(n note) []Event {
	g.mu.Lock()
	defer g.mu.Unlock()
	events := g.applyLocked(n)
	g.contestLocked()
	return events
}

func (g *Gossip) applyLocked(n note) []Event {
	switch n.kind {
	case noteAlive:
		return g.applyAliveLocked(n)
	case noteGone:
		return g.applyGoneLocked(n)
	case noteSilent:
		if g.mu.suspected[n.name] != n.death {
			return nil // gossip has newer information
		}
		delete(g.mu.suspected, n.name)
		return g.removeLocked(*n.death, Dead)
	case noteGoodbye:
		if d := g.mu.suspected[n.name]; d != nil { // a leaving node answers probes until it stops
			delete(g.mu.suspected, n.name)
			return g.removeLocked(*d, Left)
		}
		if _, known := g.mu.alive[n.name]; known {
			g.mu.left[n.name] = struct{}{}
		}
		return nil
	case noteAnnounced:
		return g.applyAnnouncementLocked(n.meta)
	case noteLook:
		return g.lookLocked(n.name)
	case noteHere:
		return g.stepLocked(Answered{n.member.Name, n.member.Incarnation})
	case noteActorsHere:
		return g.stepLocked(AnsweredActors{n.member.Name, n.member.Incarnation})
	case noteNotReached:
		g.hearNotReachedLocked(n.meta)
		return nil
	}
	panic(fmt.Sprintf("cluster: unknown note %d", n.kind))
}

func (g *Gossip) applyAliveLocked(n note) []Event {
	g.mu.alive[n.name] = n.gossip
	delete(g.mu.lost, n.gossip)
	delete(g.mu.suspected, n.name) // keep g.mu.left: a metadata update may arrive after the goodbye
	m, err := g.admit(n)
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
	events = append(events, g.stepLocked(Alive{m})...)
	if slices.Contains(g.mu.view.Held(), m) && len(g.mu.view.Rivals(m)) == 0 {
		g.log.Warn("held back: a node has the name of another one, and is no member until gossip calls that dead: give each node a --name of its own",
			zap.Stringer("member", m), zap.String("actors", m.Address), zap.String("gossip", m.Gossip),
			zap.Stringers("with", g.mu.view.Against(m)))
	}
	return events
}

// applyGoneLocked handles gossip's report that a node is gone. A report of death may come from a node that
// was itself cut off, so the node is probed first.
func (g *Gossip) applyGoneLocked(n note) []Event {
	delete(g.mu.alive, n.name)
	if _, said := g.mu.left[n.name]; said {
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
	if err != nil || g.mu.closing || !slices.Contains(g.mu.view.Members(), m) {
		return g.removeLocked(n, Dead)
	}
	g.mu.suspected[n.name] = &n
	g.asking.Go(func() { g.confirmDeath(&n, m) })
	return nil
}

// confirmDeath probes a node that gossip has declared dead, until it stops answering or gossip refutes the
// report, which takes a few rounds.
func (g *Gossip) confirmDeath(n *note, m Member) {
	for g.answers(m) {
		select {
		case <-time.After(g.config.Timing.ProbeInterval):
		case <-g.stopped:
			return
		}
		g.mu.Lock()
		suspected := g.mu.suspected[n.name] == n
		g.mu.Unlock()
		if !suspected {
			return
		}
	}
	g.inbox.put(note{kind: noteSilent, name: n.name, death: n})
}

// removeLocked removes a node from the view.
func (g *Gossip) removeLocked(n note, reason Reason) []Event {
	delete(g.mu.announced, n.name)
	m, err := g.admit(n)
	if err != nil {
		return nil // it never was a member, which has been logged
	}
	return g.stepLocked(Gone{m.Name, m.Incarnation, reason})
}

func (g *Gossip) stepLocked(c Change) []Event {
	next, changes := g.mu.view.Step(c)
	g.mu.view = next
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

// admit returns the member that a note describes, or why it does not belong to this cluster.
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
	}
	return m, nil
}

// rejoin periodically contacts seeds and lost members, because memberlist does not recover from a long
// partition by itself.
func (g *Gossip) rejoin(ctx context.Context) {
	tick := time.NewTicker(g.config.Timing.Rejoin)
	defer tick.Stop()
	alone := false // the warning has been logged
	home := false  // this node answers at the address that it advertises
	for {
		g.lookAgain()
		targets, own := g.targets(ctx)
		joined, reasons := g.join(ctx, targets)
		if own && !home && ctx.Err() == nil {
			home = g.meetOwn(ctx)
		}
		switch now := len(targets) > 0 && joined == 0 && len(g.list.Members()) == 1; {
		case now && !alone && ctx.Err() == nil:
			g.log.Log(g.aloneLevel(), "no seed lets this node join yet; still trying", zap.Strings("tried", reasons),
				zap.Duration("every", g.config.Timing.Rejoin))
			alone = true
		case !now:
			alone = false
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// aloneLevel returns the log level for a node without peers. If it had peers, they have either left on
// purpose, or their loss has been logged.
func (g *Gossip) aloneLevel() zapcore.Level {
	if g.lostMember.Load() {
		return zap.InfoLevel
	}
	return zap.WarnLevel
}

// meetOwn reports whether this node answers at the address that it advertises. If it does not, another
// node may be there, so meetOwn joins that address. Both nodes then log the setting to correct; see
// contestOwn. Behind NAT, a node may be unable to reach its own address, so a failed join is not an error.
func (g *Gossip) meetOwn(ctx context.Context) bool {
	if g.answers(g.self) {
		return true
	}
	g.join(ctx, []string{g.self.Gossip})
	return false
}

// join contacts the addresses, a few at a time. It returns how many answered, and why the others did not.
func (g *Gossip) join(ctx context.Context, targets []string) (joined int, reasons []string) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	turns := make(chan struct{}, joinsMax)
	for _, address := range targets {
		select {
		case <-ctx.Done():
			wg.Wait()
			return joined, reasons
		case turns <- struct{}{}:
		}
		wg.Go(func() {
			defer func() { <-turns }()
			n, err := g.list.Join([]string{address})
			if err != nil {
				g.log.Debug("no answer", zap.String("gossip", address), zap.Error(err))
			}
			mu.Lock()
			joined += n
			if err != nil {
				reasons = append(reasons, address+": "+whyNot(err))
			}
			mu.Unlock()
		})
	}
	wg.Wait()
	slices.Sort(reasons)
	return joined, reasons
}

// whyNot extracts the cause of a failed join from memberlist's error text. A closed connection or an
// unreadable answer points to a different key or cluster name, so it adds that hint.
func whyNot(err error) string {
	text := strings.TrimSpace(err.Error())
	text = text[strings.LastIndex(text, "\n")+1:]
	if _, cause, ok := strings.Cut(text, "failed to join "); ok {
		_, text, _ = strings.Cut(cause, ": ")
	}
	for _, sign := range []string{io.EOF.Error(), syscall.ECONNRESET.Error(), "decrypt", "encrypt"} {
		if strings.Contains(text, sign) {
			return text + ": its gossip key or its cluster is another one"
		}
	}
	return text
}

// targets returns the addresses to join, in order: those of seeds and lost members that gossip does
// not hold alive. own reports whether a seed has the address that this node advertises, and gossip
// knows no other node there.
func (g *Gossip) targets(ctx context.Context) (all []string, own bool) {
	found := map[string]struct{}{}
	for _, seed := range g.seeds() {
		for _, address := range g.lookup(ctx, seed) {
			found[address] = struct{}{}
		}
	}
	_, own = found[g.self.Gossip]
	g.mu.Lock()
	defer g.mu.Unlock()
	for address, since := range g.mu.lost {
		if time.Since(since) > g.config.Timing.Forget {
			delete(g.mu.lost, address)
			continue
		}
		found[address] = struct{}{}
	}
	for name, address := range g.mu.alive {
		delete(found, address)
		if address == g.self.Gossip && name != gossipName(g.self) {
			own = false
		}
	}
	delete(found, g.self.Gossip)
	return slices.Sorted(maps.Keys(found)), own
}

// lookup returns every ip:port of a seed.
func (g *Gossip) lookup(ctx context.Context, seed string) []string {
	host, port, _ := net.SplitHostPort(seed) // checked by resolve
	if ip := net.ParseIP(host); ip != nil {
		return []string{net.JoinHostPort(ip.String(), port)}
	}
	addresses, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		g.log.Debug("seed has no address", zap.String("seed", seed), zap.Error(err))
		return nil
	}
	all := make([]string, len(addresses))
	for i, a := range addresses {
		all[i] = net.JoinHostPort(a.Unmap().String(), port)
	}
	return all
}
