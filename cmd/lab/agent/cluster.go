package agent

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

// startWait bounds the start of a cluster, from the first process to the last pairing. It is
// generous even for a busy machine.
const startWait = time.Minute

// Node is the parent's handle on a child node.
type Node = Child[Command, Event]

// Launcher starts the kvferry program with args, as the node called name.
type Launcher func(name string, args []string) (Process, error)

// Start launches a node with the given flags of "kvferry run". Its first event is Ready.
func Start(launch Launcher, name string, flags ...string) (*Node, error) {
	p, err := launch(name, append([]string{"run", "--drive", "--name", name}, flags...))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return NewChild[Command, Event](name, p), nil
}

// Member is one node of a Cluster.
type Member struct {
	Name   string
	Flags  []string // additional flags of "kvferry run"
	Engine EngineSpec

	*Node       // set by Cluster.Start
	Ready Event // set by Cluster.Start
}

// Cluster is a set of child nodes on the loopback interface.
type Cluster []*Member

// Start launches the nodes, attaches their engines, and waits until every prefill instance is
// paired with every decode instance. Call Close even if Start fails.
func (c Cluster) Start(ctx context.Context, launch Launcher) error {
	ctx, cancel := context.WithTimeoutCause(ctx, startWait, fmt.Errorf("the cluster did not start within %v", startWait))
	defer cancel()
	flags := []string{"--bind", "127.0.0.1:0", "--cluster", fmt.Sprintf("local-%d", os.Getpid())}
	start := func(ctx context.Context, m *Member) (err error) {
		if m.Node, err = Start(launch, m.Name, slices.Concat(flags, m.Flags)...); err == nil {
			m.Ready, err = m.Next(ctx)
		}
		return err
	}
	if err := start(ctx, c[0]); err != nil {
		return err
	}
	flags = append(flags, "--join", c[0].Ready.Gossip)
	g, ctx := errgroup.WithContext(ctx)
	for _, m := range c {
		g.Go(func() (err error) {
			if m != c[0] {
				err = start(ctx, m)
			}
			if err == nil {
				_, err = m.Ask(ctx, Command{Op: Attach, Engine: m.Engine, Wait: startWait})
			}
			if err == nil {
				_, err = m.Ask(ctx, Command{Op: Pair, Peers: c.peersOf(m), Wait: startWait})
			}
			return err
		})
	}
	return g.Wait()
}

// peersOf returns the decode instances if m is a prefill node, and the prefill instances otherwise.
func (c Cluster) peersOf(m *Member) (peers []string) {
	for _, other := range c {
		if e := &other.Engine; e.Role != m.Engine.Role && !slices.Contains(peers, e.Instance) {
			peers = append(peers, e.Instance)
		}
	}
	return peers
}

// Close closes all started nodes in parallel and returns the first error. See Child.Close.
func (c Cluster) Close(grace time.Duration) error {
	var g errgroup.Group
	for _, m := range c {
		if m.Node != nil {
			g.Go(func() error { return m.Close(grace) })
		}
	}
	return g.Wait()
}
