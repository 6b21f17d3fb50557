// Package nodetest runs real nodes in virtual time, for tests of programs that embed package node. The
// network is in memory, so a test opens no port, and a timeout of minutes passes in milliseconds.
//
//	func TestPrefillNeverComes(t *testing.T) {
//		nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
//			engine := node.EngineConfig{Model: "llama-3.1-8b", Pages: 4}
//			_, decode := c.Prefill(engine), c.Decode(engine)
//			_, err := decode.Transfer(t.Context(), node.ReceiveRequest{Room: 1, Length: 10, Wait: time.Minute}, nil)
//			if !errors.Is(err, node.ErrExpired) {
//				t.Errorf("got %v, want an expired room", err)
//			}
//		})
//	}
//
// [Cluster.Cut] and [Cluster.Kill] cause faults. docs/go.md has an example that kills a node and starts it again.
//
// The rules of [testing/synctest] apply: the test's goroutines must end, and must not wait for real I/O.
// There is no seed, so two runs of a test may order their events differently.
package nodetest

import (
	"context"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"kvferry/node"
	"kvferry/node/remoting"
	"kvferry/tests/support/fabric"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// Cluster is a set of nodes on one network. Call its methods from the test's goroutine. They fail the
// test on an error.
type Cluster struct {
	t       *testing.T
	control *fabric.Net
	data    *mem.Network
	seeds   []string
	nodes   []*node.Node
	configs map[*node.Node]node.Config // of the nodes that Restart can start again
}

// Run calls test in virtual time with an empty cluster, and closes all nodes afterwards.
func Run(t *testing.T, test func(*testing.T, *Cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		data, err := mem.NewNetwork(mem.Config{})
		c := &Cluster{t: t, control: fabric.New(1), data: data, configs: map[*node.Node]node.Config{}}
		c.check(err)
		t.Cleanup(c.close)
		test(t, c)
	})
}

// Probes and log throttles keep running after their node closes. settle is long enough for them to end.
const settle = time.Minute

func (c *Cluster) close() {
	ctx, cancel := context.WithTimeout(context.Background(), settle)
	defer cancel()
	for _, n := range c.nodes {
		_ = n.Close(ctx) // a test may leave rooms open and links cut
	}
	time.Sleep(settle)
}

func (c *Cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// Config returns the config for one more node, on a host of its own. The test may change its limits, and
// spawn actors in its Embed.System. Pass it to Start, or to code that starts and closes the node itself.
// A config starts one node, and Restart takes only the nodes of Start, Prefill and Decode.
func (c *Cluster) Config() node.Config {
	number := len(c.seeds) + 1
	host := fmt.Sprintf("10.0.%d.%d", number/256, number%256)
	config := node.Config{
		Name: fmt.Sprintf("node-%d", number), Bind: host + ":7946", Join: slices.Clone(c.seeds),
		Log: zaptest.NewLogger(c.t, zaptest.Level(zap.WarnLevel)),
	}
	c.connect(&config.Embed, host)
	c.seeds = append(c.seeds, config.Bind)
	return config
}

// connect puts a new process of a host on the network.
func (c *Cluster) connect(e *node.Embed, host string) {
	e.System = remoting.NewSystem(nil)
	e.PeerDown = c.control.Attach(e.System, host+":7947").PeerDown
	e.Providers = []rdma.Provider{c.data.Provider(host)}
	e.Gossip = c.control.Transport(host, 7946)
}

// Start starts a node from a result of Config.
func (c *Cluster) Start(config node.Config) *node.Node {
	c.t.Helper()
	if config.Embed.Gossip == nil {
		c.t.Fatal("config: got one for a real network, want a result of Cluster.Config")
	}
	n, err := node.Start(c.t.Context(), config)
	c.check(err)
	c.nodes = append(c.nodes, n)
	c.configs[n] = config
	return n
}

// Kill ends a node as if its process had died: its connections break, and it tells no peer. Calls on it and on
// its engines fail. Kill does nothing to a node that has stopped. If the node is closing, its peers lose it at once,
// and Kill waits for that Close. The test's own actors in its Embed.System keep running. Any goroutine may call Kill.
func (c *Cluster) Kill(n *node.Node) {
	if n.Err() == nil {
		c.control.Kill(hostOf(n))
	}
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	_ = n.Close(ended) // reports that there was no time to drain
}

// Restart kills a node if it still runs, and starts one with the same name, address and settings. That one has
// no engines, and a new provider and actor system; see System. A Cut of the old node also applies to it.
func (c *Cluster) Restart(n *node.Node) *node.Node {
	c.t.Helper()
	config := c.configOf(n, "restart")
	delete(c.configs, n)
	c.Kill(n)
	c.connect(&config.Embed, hostOf(n))
	config.Join = slices.DeleteFunc(slices.Clone(c.seeds), func(seed string) bool { return seed == config.Bind })
	return c.Start(config)
}

// System returns the actor system of a node of Start, Prefill, Decode or Restart. The test's own actors in it
// reach those of other nodes over the cluster's network.
func (c *Cluster) System(n *node.Node) *actor.ActorSystem {
	c.t.Helper()
	return c.configOf(n, "system").Embed.System
}

// configOf returns the config that started a node. If there is none, it fails the test and names the call.
func (c *Cluster) configOf(n *node.Node, call string) node.Config {
	c.t.Helper()
	config, ok := c.configs[n]
	if !ok {
		c.t.Fatalf("%s: got node %s, want one that this cluster has started and not yet replaced", call, n.Self())
	}
	return config
}

// Prefill starts a node with one prefill engine.
func (c *Cluster) Prefill(config node.EngineConfig) *node.Prefill {
	c.t.Helper()
	p, err := c.Start(c.Config()).AttachPrefill(c.t.Context(), config)
	c.check(err)
	return p
}

// Decode starts a node with one decode engine.
func (c *Cluster) Decode(config node.EngineConfig) *node.Decode {
	c.t.Helper()
	d, err := c.Start(c.Config()).AttachDecode(c.t.Context(), config)
	c.check(err)
	return d
}

// Cut drops all traffic between two nodes until Heal. Any goroutine may call it.
func (c *Cluster) Cut(a, b *node.Node) {
	c.control.Cut(hostOf(a), hostOf(b))
	c.data.Cut(hostOf(a), hostOf(b))
}

// Heal undoes Cut. Any goroutine may call it.
func (c *Cluster) Heal(a, b *node.Node) {
	c.control.Heal(hostOf(a), hostOf(b))
	c.data.Heal(hostOf(a), hostOf(b))
}

func hostOf(n *node.Node) string {
	host, _, _ := net.SplitHostPort(n.GossipAddress())
	return host
}
