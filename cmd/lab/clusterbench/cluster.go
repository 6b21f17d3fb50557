package clusterbench

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"kvferry/cmd/lab/agent"
	"kvferry/kv"
)

// cluster holds the processes of one measurement.
type cluster struct {
	Config
	members   []*member           // the ranks of a prefill instance, then those of a decode instance, and so on
	instances map[string][]string // by role
	seed      string              // the gossip address of the first member
	rooms     uint64              // how many rooms have been started
	logged    logCounts
}

type member struct {
	*agent.Node // nil until launched
	name        string
	engine      agent.EngineSpec

	met, paired time.Time // when the node knew all members, and when all its pairs were ready
	peak        int       // the highest number of open file descriptors
}

func newCluster(config Config) (*cluster, error) {
	deployment, err := config.deployment()
	if err != nil {
		return nil, fmt.Errorf("%d nodes: %w", config.Nodes, err)
	}
	c := &cluster{Config: config, instances: map[string][]string{}}
	for i := range c.Nodes / c.Ranks {
		role := []string{agent.Prefill, agent.Decode}[i%2]
		instance := fmt.Sprintf("%s-%d", role, i/2)
		c.instances[role] = append(c.instances[role], instance)
		for rank := range c.Ranks {
			c.members = append(c.members, &member{
				name:   fmt.Sprintf("node-%d", len(c.members)),
				engine: agent.EngineSpec{Role: role, Instance: instance, Rank: kv.Rank{TP: rank}, Deployment: deployment, Pages: c.pages()},
			})
		}
	}
	return c, nil
}

// launch is the agent.Launcher of the cluster. It passes the node's log to a logReader.
func (c *cluster) launch(name string, args []string) (agent.Process, error) {
	log := &logReader{counts: &c.logged}
	if c.Logs != "" {
		log.path = filepath.Join(c.Logs, name+".log")
	}
	cmd := exec.Command(c.Program, args...)
	cmd.Stderr = log
	// Give each node its own Unix session (setsid). Linux may divide CPU time equally between sessions, so
	// nodes in one session would together get only as much as one program.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	p, err := agent.Exec(cmd)
	wait := p.Wait
	p.Wait = func() error { return log.explain(wait()) }
	return p, err
}

// start launches a node, waits until it listens, and returns its gossip address.
func (c *cluster) start(ctx context.Context, m *member) (gossip string, err error) {
	flags := []string{"--bind", "127.0.0.1:0", "--cluster", fmt.Sprintf("local-%d", os.Getpid()), "--http", "auto", "--log-json"}
	if c.seed != "" {
		flags = append(flags, "--join", c.seed)
	}
	if m.Node, err = agent.Start(c.launch, m.name, slices.Concat(flags, c.Flags)...); err != nil {
		return "", err
	}
	ready, err := m.Next(ctx)
	return ready.Gossip, err
}

// join attaches the engine of a started node. It then waits until the node knows all members and the
// node's pairs are ready.
func (c *cluster) join(ctx context.Context, m *member) error {
	sampling, stop := context.WithCancel(ctx)
	var sampler sync.WaitGroup
	defer sampler.Wait()
	defer stop()
	sampler.Go(func() { samplePeaks(sampling, m) })
	if c.Engines {
		if _, err := m.Ask(ctx, agent.Command{Op: agent.Attach, Engine: m.engine, Wait: c.Timeout}); err != nil {
			return err
		}
	}
	return c.await(ctx, m)
}

// await waits until a node knows all members and the node's pairs are ready.
func (c *cluster) await(ctx context.Context, m *member) error {
	_, err := m.Ask(ctx, agent.Command{Op: agent.Meet, Members: c.Nodes, Wait: c.Timeout})
	m.met = time.Now()
	if err != nil || !c.Engines {
		return err
	}
	peers := c.instances[agent.Prefill]
	if m.engine.Role == agent.Prefill {
		peers = c.instances[agent.Decode]
	}
	_, err = m.Ask(ctx, agent.Command{Op: agent.Pair, Peers: peers, Wait: c.Timeout})
	m.paired = time.Now()
	return err
}

// each runs f for all given members concurrently, and returns the first error. Its timeout catches nodes
// that hang. It is longer than a command's timeout, so that the command's more specific error comes first.
func (c *cluster) each(ctx context.Context, members []*member, f func(context.Context, *member) error) error {
	ctx, cancel := context.WithTimeout(ctx, 2*c.Timeout)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	for _, m := range members {
		g.Go(func() error { return f(ctx, m) })
	}
	return g.Wait()
}

// measureStart starts the seed, and then all other nodes at once.
func (c *cluster) measureStart(ctx context.Context, row *Row) error {
	began := time.Now()
	err := c.each(ctx, c.members[:1], func(ctx context.Context, m *member) (err error) {
		c.seed, err = c.start(ctx, m)
		return err
	})
	if err != nil {
		return err
	}
	err = c.each(ctx, c.members, func(ctx context.Context, m *member) error {
		if m.Node == nil {
			if _, err := c.start(ctx, m); err != nil {
				return err
			}
		}
		return c.join(ctx, m)
	})
	for _, m := range c.members {
		row.MembersS, row.PairsS = max(row.MembersS, m.met.Sub(began).Seconds()), max(row.PairsS, m.paired.Sub(began).Seconds())
	}
	return err
}

// measureRestart lets half of the nodes leave at once, and starts each again as soon as it has exited.
func (c *cluster) measureRestart(ctx context.Context, row *Row) error {
	c.logged.restarting.Store(true)
	began := time.Now()
	err := c.each(ctx, c.members[c.Nodes/2:], func(ctx context.Context, m *member) error {
		if err := m.Close(leaveWait); err != nil {
			return err
		}
		if _, err := c.start(ctx, m); err != nil {
			return err
		}
		return c.join(ctx, m)
	})
	if err == nil {
		err = c.each(ctx, c.members, c.await)
	}
	row.RestartS = time.Since(began).Seconds()
	return err
}

// kill ends all processes and reaps them.
func (c *cluster) kill() {
	var all sync.WaitGroup
	for _, m := range c.members {
		if m.Node != nil {
			m.Kill()
			all.Go(func() { _ = m.Close(0) }) // the error only says that the process was killed
		}
	}
	all.Wait()
}
