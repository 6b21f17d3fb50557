package survey

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"kvferry/actors/observe/status"
	"kvferry/messages"
	"kvferry/pairing"
)

// Witness keeps the losses that the local node has seen.
type Witness interface {
	Losses(context.Context) ([]pairing.Loss, error)
	Dismiss([]messages.Engine)
}

// ErrNotLost reports that Forget has found nothing of that name.
var ErrNotLost = errors.New("want the name of a lost server or of a dead node")

// Forget ends the loss of a server, or the death of a node with the losses of its servers, on all nodes that answer.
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
	s.dead.dismiss(f.Nodes)
	return err
}
