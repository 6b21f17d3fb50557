package cluster

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"kvferry/tests/support/fabric"
)

// harness is a cluster in virtual time. Its first node is the seed.
type harness struct {
	*testing.T
	net       *fabric.Net
	timing    Timing
	nodes     []*testNode
	askActors func(context.Context, string) (string, error)

	packets, dials, bytes atomic.Int64 // of all nodes
}

// testNode is a Gossip with its transport and a summary of its events.
type testNode struct {
	*Gossip
	memberlist.Transport
	h *harness

	peers, downs atomic.Int64
	deaths       atomic.Int64 // downs with the reason Dead
	sendDelay    atomic.Int64 // how long each send blocks
	engines      sync.Map     // by name
}

func testHost(i int) string { return fmt.Sprintf("10.0.%d.%d", i/250, i%250+1) }

// withCluster is withTiming for nodes that give silence no time, so that a test sees each verdict of a probe.
func withCluster(t *testing.T, nodes int, test func(*harness)) {
	withTiming(t, nodes, Timing{PeerTimeout: noticedAfter}, test)
}

// withTiming starts nodes all at once, and calls test when they know each other.
func withTiming(t *testing.T, nodes int, timing Timing, test func(*harness)) {
	synctest.Test(t, func(t *testing.T) {
		h := &harness{T: t, net: fabric.New(1), timing: timing}
		defer func() {
			var closing sync.WaitGroup
			for _, n := range h.nodes {
				closing.Go(func() { _ = n.Close() })
			}
			closing.Wait()
			time.Sleep(time.Minute) // memberlist's timers expire
		}()
		for range nodes {
			h.add()
		}
		h.awaitGroup(30*time.Second, h.nodes)
		test(h)
	})
}

func (h *harness) add() *testNode {
	i := len(h.nodes)
	n := &testNode{h: h, Transport: h.net.Transport(testHost(i), DefaultPort)}
	var err error
	n.Gossip, err = Start(context.Background(), Config{
		Name: fmt.Sprint("n", i), Incarnation: 1, Address: testHost(i) + ":1", Seeds: []string{testHost(0)}, Transport: n, Timing: h.timing,
		AskActors: func(ctx context.Context, address string) (string, error) { return h.askActors(ctx, address) },
	}, n.record)
	if err != nil {
		h.Fatal(err)
	}
	h.nodes = append(h.nodes, n)
	return n
}

func (n *testNode) record(event Event) {
	switch e := event.(type) {
	case Up:
		n.peers.Add(1)
		if _, early := n.engines.Load(e.Member.Name); early {
			n.h.Errorf("got Announced for %v while it was not Up", e.Member)
		}
	case Down:
		n.peers.Add(-1)
		n.downs.Add(1)
		if e.Reason == Dead {
			n.deaths.Add(1)
		}
		n.engines.Delete(e.Member.Name)
	case Announced:
		n.engines.Store(e.Member.Name, e.Engines)
	}
}

// await waits until a condition holds for all given nodes.
func (h *harness) await(limit time.Duration, what string, nodes []*testNode, holds func(*testNode) bool) {
	h.Helper()
	start := time.Now()
	for slices.ContainsFunc(nodes, func(n *testNode) bool { return !holds(n) }) {
		if time.Since(start) >= limit {
			h.Fatalf("%s: not within %v", what, limit)
		}
		time.Sleep(min(limit, 50*time.Millisecond))
	}
	h.Logf("%s after %v", what, time.Since(start))
}

// awaitGroup waits until each node has as many members as the group.
func (h *harness) awaitGroup(limit time.Duration, group []*testNode) {
	h.Helper()
	h.await(limit, fmt.Sprint(len(group), " members"), group, func(n *testNode) bool { return int(n.peers.Load()) == len(group)-1 })
}

func (h *harness) awaitEngines(limit time.Duration, nodes []*testNode, name string, want Engines) {
	h.Helper()
	h.await(limit, fmt.Sprintf("%s has %+v", name, want), nodes, func(n *testNode) bool {
		got, ok := n.engines.Load(name)
		return ok && got.(Engines).equal(want)
	})
}

// split cuts the nodes before an index off from the rest.
func (h *harness) split(at int) {
	var hosts []string
	for i := range h.nodes {
		hosts = append(hosts, testHost(i))
	}
	h.net.Split(hosts[:at], hosts[at:])
}

// traffic is per node and second.
type traffic struct{ packets, dials, bytes float64 }

func (h *harness) measure(d time.Duration) traffic {
	packets, dials, bytes := h.packets.Load(), h.dials.Load(), h.bytes.Load()
	time.Sleep(d)
	rate := func(n int64) float64 { return float64(n) / d.Seconds() / float64(len(h.nodes)) }
	got := traffic{rate(h.packets.Load() - packets), rate(h.dials.Load() - dials), rate(h.bytes.Load() - bytes)}
	h.Logf("%d nodes: %+v", len(h.nodes), got)
	return got
}

func (n *testNode) WriteTo(b []byte, to string) (time.Time, error) {
	time.Sleep(time.Duration(n.sendDelay.Load()))
	n.h.packets.Add(1)
	n.h.bytes.Add(int64(len(b)))
	return n.Transport.WriteTo(b, to)
}

func (n *testNode) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	n.h.dials.Add(1)
	return n.Transport.DialTimeout(to, timeout)
}
