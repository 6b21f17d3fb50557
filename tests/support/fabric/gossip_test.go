package fabric_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/cluster"
	"kvferry/tests/support/fabric"
)

// gossiper runs one node's gossip on a fabric and records its events.
type gossiper struct {
	*cluster.Gossip
	host string
	logs *observer.ObservedLogs // warnings and errors

	mu       sync.Mutex
	recorded []string
	up       map[string]bool
}

func host(i int) string { return fmt.Sprintf("10.0.0.%d", i+1) }

func startGossip(t *testing.T, net *fabric.Net, i int, incarnation uint64, seeds ...int) *gossiper {
	t.Helper()
	core, logs := observer.New(zap.WarnLevel)
	g := &gossiper{host: host(i), up: map[string]bool{}, logs: logs}
	config := cluster.Config{
		Log:  zap.New(core),
		Name: fmt.Sprint("n", i), Incarnation: incarnation, Address: g.host + ":8090",
		Label: "test", Transport: net.Transport(g.host, 7946),
	}
	for _, s := range seeds {
		config.Seeds = append(config.Seeds, host(s)+":7946")
	}
	var err error
	if g.Gossip, err = cluster.Start(context.Background(), config, g.record); err != nil {
		t.Fatal(err)
	}
	return g
}

// record stores an event, and checks that each member's Up and Down events alternate.
func (g *gossiper) record(event cluster.Event) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch e := event.(type) {
	case cluster.Up:
		if g.up[e.Member.String()] {
			panic("up twice: " + e.Member.String())
		}
		g.up[e.Member.String()] = true
		g.recorded = append(g.recorded, "up "+e.Member.String())
	case cluster.Down:
		if !g.up[e.Member.String()] {
			panic("down without a preceding up: " + e.Member.String())
		}
		delete(g.up, e.Member.String())
		g.recorded = append(g.recorded, fmt.Sprintf("down %s %s", e.Member, e.Reason))
	}
}

// events returns the events recorded since the last call.
func (g *gossiper) events() []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	recorded := g.recorded
	g.recorded = nil
	return recorded
}

func (g *gossiper) show() string {
	var names []string
	for _, m := range g.Members() {
		names = append(names, m.String())
	}
	return strings.Join(names, " ")
}

// within waits up to d of virtual time until every node's member list equals want.
func within(t *testing.T, d time.Duration, want string, all ...*gossiper) {
	t.Helper()
	start := time.Now()
	for {
		i := slices.IndexFunc(all, func(g *gossiper) bool { return g.show() != want })
		if i < 0 {
			t.Logf("%s after %v", want, time.Since(start))
			return
		}
		if time.Since(start) > d {
			t.Fatalf("%s sees %q after %v, want %q", all[i].host, all[i].show(), d, want)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func closeAll(t *testing.T, all ...*gossiper) {
	t.Helper()
	var wg sync.WaitGroup
	for _, g := range all {
		wg.Go(func() {
			if err := g.Close(); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	time.Sleep(30 * time.Second) // let the remaining suspicion timers expire
}

func startFive(t *testing.T, net *fabric.Net) []*gossiper {
	t.Helper()
	var all []*gossiper
	for i := range 5 {
		all = append(all, startGossip(t, net, i, 1, 0))
	}
	within(t, time.Minute, "n0#1 n1#1 n2#1 n3#1 n4#1", all...)
	return all
}

func TestFiveNodesFindEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := fabric.New(1)
		faults := fabric.DefaultFaults
		faults.PacketLoss, faults.Jitter = 0.05, 5*time.Millisecond
		net.SetFaults(faults)
		all := startFive(t, net)
		closeAll(t, all...)
	})
}

func TestNodesJoinASeedThatStartsLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := fabric.New(2)
		a, b := startGossip(t, net, 1, 1, 0), startGossip(t, net, 2, 1, 0)
		time.Sleep(10 * time.Minute)
		c := startGossip(t, net, 0, 1)
		within(t, time.Minute, "n0#1 n1#1 n2#1", a, b, c)
		closeAll(t, a, b, c)
	})
}

func TestDownEventDistinguishesCrashFromLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := fabric.New(3)
		all := startFive(t, net)
		all[0].events()
		net.Crash(all[4].host)
		within(t, time.Minute, "n0#1 n1#1 n2#1 n3#1", all[:4]...)
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if err := all[3].Leave(ctx); err != nil {
			t.Fatal(err)
		}
		within(t, time.Minute, "n0#1 n1#1 n2#1", all[:3]...)
		if got := all[0].events(); !slices.Equal(got, []string{"down n4#1 dead", "down n3#1 left"}) {
			t.Errorf("got %q", got)
		}
		closeAll(t, all...)
	})
}

// A node detaches its engines just before it leaves. Even if that update arrives after the leave
// message, the other nodes must report that the node has left.
func TestEngineUpdateDoesNotUndoALeave(t *testing.T) {
	for _, wait := range []time.Duration{0, 20 * time.Millisecond, 110 * time.Millisecond, 210 * time.Millisecond, 310 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			all := startFive(t, fabric.New(11))
			all[4].Announce(cluster.Engines{Instances: []string{"p"}})
			time.Sleep(3 * time.Second)
			for _, g := range all {
				g.events()
			}
			all[4].Announce(cluster.Engines{})
			time.Sleep(wait)
			since := time.Now()
			if err := all[4].Leave(context.Background()); err != nil {
				t.Fatal(err)
			}
			if err := all[4].Close(); err != nil {
				t.Fatal(err)
			}
			if took := time.Since(since); took > time.Second {
				t.Errorf("engines detached %v earlier: leaving took %v, want below 1s", wait, took)
			}
			time.Sleep(10 * time.Second)
			for _, g := range all[:4] {
				if got := g.events(); !slices.Equal(got, []string{"down n4#1 left"}) {
					t.Errorf("engines detached %v earlier: %s got events %q, want n4 reported as left", wait, g.host, got)
				}
			}
			closeAll(t, all[:4]...)
		})
	}
}

func TestPartitionHealsAfterDeadNodesAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := fabric.New(4)
		all := startFive(t, net)
		left, right := []string{host(0), host(1)}, []string{host(2), host(3), host(4)}
		net.Split(left, right)
		within(t, time.Minute, "n0#1 n1#1", all[:2]...)
		within(t, time.Minute, "n2#1 n3#1 n4#1", all[2:]...)
		time.Sleep(10 * time.Minute)
		net.HealAll()
		within(t, time.Minute, "n0#1 n1#1 n2#1 n3#1 n4#1", all...)
		closeAll(t, all...)
	})
}

// Ask reports an unreachable node within two probe timeouts, long before gossip declares it dead.
// It does not report a node that answers or has already been removed.
func TestAskDetectsAKillBeforeGossip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := fabric.New(4)
		all := startFive(t, net)
		unreachable := make(chan time.Duration, 8)
		ask := func(i int, incarnation uint64) {
			since := time.Now()
			all[0].Ask(fmt.Sprint("n", i), incarnation, func(m cluster.Member) {
				if m.Name != fmt.Sprint("n", i) || m.Address != host(i)+":8090" {
					t.Errorf("asked about n%d, got a report for %+v", i, m)
				}
				unreachable <- time.Since(since)
			})
		}
		ask(1, 1)
		ask(1, 7) // an unknown incarnation
		time.Sleep(time.Second)
		if n := len(unreachable); n != 0 {
			t.Errorf("%d live or unknown nodes were reported unreachable", n)
		}
		net.Kill(host(2))
		ask(2, 1)
		if took := <-unreachable; took.Round(10*time.Millisecond) != 400*time.Millisecond {
			t.Errorf("the node was reported unreachable after %v, want two probe timeouts of 200ms", took)
		}
		if got := all[0].show(); !strings.Contains(got, "n2#1") {
			t.Errorf("members are %s: gossip has already removed n2", got)
		}
		within(t, 10*time.Second, "n0#1 n1#1 n3#1 n4#1", all[0], all[1], all[3], all[4])
		ask(2, 1)
		closeAll(t, all...)
		ask(3, 1)
		if n := len(unreachable); n != 0 {
			t.Errorf("got %d reports for a removed node or after Close, want none", n)
		}
	})
}

func TestOneCutLinkRemovesNoMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := fabric.New(5)
		all := startFive(t, net)
		for _, g := range all {
			g.events()
		}
		net.Cut(host(1), host(2))
		net.CutOneWay(host(3), host(4))
		time.Sleep(time.Minute)
		for _, g := range all {
			if got := g.events(); len(got) != 0 {
				t.Errorf("%s: got %q, want nothing", g.host, got)
			}
		}
		closeAll(t, all...)
	})
}

// An isolated node declares the others dead one by one, and gossips that when the partition heals.
// However long the partition lasted, the others must stay members, because they still answer
// probes.
func TestRejoiningNodeCannotDeclareLiveNodesDead(t *testing.T) {
	for cut := 4 * time.Second; cut < 16*time.Second; cut += 301 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			net := fabric.New(uint64(cut))
			all := startFive(t, net)
			lone := all[4]
			for _, g := range all[:4] {
				net.Cut(lone.host, g.host)
				g.events()
			}
			time.Sleep(cut)
			net.HealAll()
			within(t, time.Minute, "n0#1 n1#1 n2#1 n3#1 n4#1", all...)
			time.Sleep(10 * time.Second)
			for _, g := range all[:4] {
				for _, e := range g.events() {
					if !strings.Contains(e, "n4#1") {
						t.Errorf("cut off for %v: %s got events %q", cut, g.host, e)
					}
				}
			}
			closeAll(t, all...)
		})
	}
}
