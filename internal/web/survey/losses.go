package survey

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"kvferry/cluster"
	"kvferry/internal/observe/status"
	"kvferry/messages"
	"kvferry/pairing"
)

// Witness keeps the losses of the local node. See pairing/hearsay.go.
type Witness interface {
	Losses(context.Context) ([]pairing.Loss, error)
	// Hear adopts losses, and returns the engines among them that are not lost.
	Hear(context.Context, []pairing.Loss) ([]messages.Engine, error)
	Dismiss([]messages.Engine)
}

// Missed lists the engines and the nodes that a node takes for lost.
type Missed struct {
	Engines []Loss          `json:"engines,omitempty"`
	Nodes   []messages.Node `json:"nodes,omitempty"`
}

// Loss is a pairing.Loss between nodes, whose clocks may differ.
type Loss struct {
	pairing.Loss
	Age time.Duration
}

// Excused is the part of a Missed that is not lost.
type Excused struct {
	Engines []messages.Engine `json:"engines,omitempty"`
	Nodes   []messages.Node   `json:"nodes,omitempty"`
}

// ErrNotLost reports that Forget has found nothing of that name.
var ErrNotLost = errors.New("want the name of a lost server or of a dead node")

// ShareLosses tells other nodes of this node's losses, and drops those that they excuse. While nothing is lost, it sends
// nothing. It returns when ctx ends.
func (s *Survey) ShareLosses(ctx context.Context) {
	var told string
	var pause time.Duration
	var due time.Time
	for {
		changed := s.node.Changed()
		var again <-chan time.Time
		if missed, news := s.missed(ctx); len(missed.Engines)+len(missed.Nodes) > 0 {
			if news != told {
				told, pause, due = news, tellPauseLeast, time.Time{}
			}
			if !time.Now().Before(due) {
				s.tell(ctx, missed)
				due, pause = time.Now().Add(pause), min(2*pause, tellPauseMost)
			}
			again = time.After(time.Until(due))
		}
		select {
		case <-changed:
		case <-again:
		case <-ctx.Done():
		}
		select {
		case <-time.After(tellDelay):
		case <-ctx.Done():
			return
		}
	}
}

// missed also returns a digest that changes with the losses and with the members.
func (s *Survey) missed(ctx context.Context) (m Missed, news string) {
	losses, _ := s.node.Losses(ctx) // an error means that the node is closing
	if m.Nodes = s.dead.ids(time.Now()); len(losses)+len(m.Nodes) == 0 {
		return m, ""
	}
	for _, l := range losses {
		m.Engines = append(m.Engines, Loss{l, time.Since(l.At)})
	}
	return m, digest(losses, m.Nodes, s.node.Members())
}

// tell passes losses to some members, chosen at random. This node is always one: gossip may have told it what its links have not.
func (s *Survey) tell(ctx context.Context, missed Missed) {
	self := s.node.Self()
	others := slices.DeleteFunc(slices.Clone(s.node.Members()), func(m cluster.Member) bool { return m.Name == self.Name })
	rand.Shuffle(len(others), func(i, k int) { others[i], others[k] = others[k], others[i] })
	for _, m := range append([]cluster.Member{self}, others[:min(len(others), tellMost)]...) {
		excused := s.ask(ctx, m, Query{Kind: KindLosses, Missed: missed}, answerWait).Excused // empty if it has not answered
		if len(excused.Engines) > 0 {
			s.node.Dismiss(excused.Engines)
		}
		s.dead.dismiss(time.Now(), func(n messages.Node) bool { return slices.Contains(excused.Nodes, n) })
	}
}

// hear answers a query of KindLosses.
func (s *Survey) hear(ctx context.Context, missed Missed) (e Excused, err error) {
	if err := missed.check(); err != nil {
		return e, err
	}
	now, members := time.Now(), s.node.Members()
	for _, n := range missed.Nodes {
		if s.dead.endOf(now, n) != died {
			e.Nodes = append(e.Nodes, n)
		}
	}
	var losses []pairing.Loss
	for _, l := range missed.Engines {
		if l.WithNode && s.dead.endOf(now, l.Node) == stopped {
			e.Engines = append(e.Engines, l.Engine)
			continue
		}
		if l.At = now.Add(-l.Age); slices.ContainsFunc(members, func(m cluster.Member) bool { return idOf(m) == l.Node }) {
			l.Why = "" // its node is alive, and speaks for itself. The loss is then only looked up
		}
		losses = append(losses, l.Loss)
	}
	engines, err := s.node.Hear(ctx, losses)
	e.Engines = append(e.Engines, engines...)
	return e, err
}

func (m Missed) check() error {
	if n := max(len(m.Engines), len(m.Nodes)); n > pairing.LossesMost {
		return fmt.Errorf("missed: got %d entries, want at most %d", n, pairing.LossesMost)
	}
	for _, l := range m.Engines {
		if err := errors.Join(messages.CheckName("instance", l.Engine.Instance), cluster.CheckName("node", l.Node.Name)); err != nil {
			return err
		}
		if n := len(l.Model) + len(l.Revision) + len(l.Why); n > lossTextMost || l.Age < 0 {
			return fmt.Errorf("missed: got %d bytes of text and the age %v, want at most %d and no negative age", n, l.Age, lossTextMost)
		}
	}
	return nil
}

// Forget ends the loss of a server, or the death of a node with the losses of its servers, on all nodes. A node that
// does not answer learns it later from the others.
func (s *Survey) Forget(name string) (status.Forgotten, error) {
	c, err := s.Cluster("")
	if err != nil {
		return status.Forgotten{}, err
	}
	f, names := forgotten(c, name)
	if len(f.Servers)+len(f.Nodes) == 0 {
		if len(names) == 0 {
			return f, fmt.Errorf("name: got %q, %w; nothing is lost", name, ErrNotLost)
		}
		return f, fmt.Errorf("name: got %q, %w: %s", name, ErrNotLost, strings.Join(names, ", "))
	}
	all, err := s.fanOut("", Query{Kind: KindForget, Forget: f}, 0)
	f.Missing = missing(all)
	return f, err
}

// forgotten returns what a name stands for, and all names that stand for something.
func forgotten(c status.Cluster, name string) (f status.Forgotten, names []string) {
	hosts := []string{name}
	for _, e := range c.Engines {
		if e.State != status.Lost {
			continue
		}
		if names = appendNew(names, e.Instance); e.Instance == name || e.Node == name {
			f.Servers, hosts = appendNew(f.Servers, e.Instance), append(hosts, e.Node)
		}
	}
	for _, m := range c.Members {
		if m.State != deadState {
			continue
		}
		if names = appendNew(names, m.Name); slices.Contains(hosts, m.Name) {
			f.Nodes = append(f.Nodes, m.Name)
		}
	}
	return f, names
}

// forget answers a query of KindForget.
func (s *Survey) forget(ctx context.Context, f status.Forgotten) error {
	losses, err := s.node.Losses(ctx)
	var engines []messages.Engine
	for _, l := range losses {
		if slices.Contains(f.Servers, l.Engine.Instance) {
			engines = append(engines, l.Engine)
		}
	}
	s.node.Dismiss(engines)
	s.dead.dismiss(time.Now(), func(n messages.Node) bool { return slices.Contains(f.Nodes, n.Name) })
	return err
}
