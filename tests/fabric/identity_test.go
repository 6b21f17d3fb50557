package fabric_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/cluster"
	"kvferry/tests/fabric"
	"kvferry/tests/virtual"
)

func TestRestartInPlaceReplacesAtOnceAndItsLateDeathCutsNobody(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		net := fabric.New(6)
		all := five(t, net)
		all[0].events()
		net.Crash(host(2))
		again := startGossip(t, net, 2, 2, 0)
		now := append(slices.Clone(all[:2]), all[3], all[4], again)
		within(t, time.Minute, "n0#1 n1#1 n2#2 n3#1 n4#1", now...)
		time.Sleep(time.Minute) // the old name dies
		want := []string{"down n2#1 replaced", "up n2#2"}
		if got := all[0].events(); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		for _, g := range now { // no setting is wrong
			if wrong := g.logs.FilterMessageSnippet("correct").All(); len(wrong) > 0 {
				t.Errorf("%s: a restart is logged as a wrong setting: %v", g.host, wrong)
			}
		}
		closeAll(t, append(now, all[2])...)
	})
}

func TestALowerIncarnationReplacesTheOneWhoseAddressItHas(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		net := fabric.New(7)
		all := []*gossiper{startGossip(t, net, 0, 1), startGossip(t, net, 1, 9, 0)}
		within(t, time.Minute, "n0#1 n1#9", all...)
		all[0].events()
		net.Crash(host(1))
		again := startGossip(t, net, 1, 5, 0) // the clock went back
		within(t, time.Minute, "n0#1 n1#5", all[0], again)
		want := []string{"down n1#9 replaced", "up n1#5"}
		if got := all[0].events(); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		closeAll(t, append(all, again)...)
	})
}

// A node is started again under another name: to the others no setting is wrong.
func TestANewNameAtAnOldAddressIsNoWrongSetting(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		net := fabric.New(12)
		a, old := startGossip(t, net, 0, 1), startGossip(t, net, 1, 2, 0)
		within(t, time.Minute, "n0#1 n1#2", a, old)
		net.Crash(host(1))
		renamed := &gossiper{host: host(1), up: map[string]bool{}}
		var err error
		if renamed.Gossip, err = cluster.Start(context.Background(), cluster.Config{
			Name: "renamed", Incarnation: 3, Address: host(1) + ":8090", Label: "test", Transport: net.Transport(host(1), 7946), Seeds: []string{host(0)},
		}, renamed.tell); err != nil {
			t.Fatal(err)
		}
		within(t, time.Second, "n0#1 renamed#3", a)
		time.Sleep(time.Minute)
		if wrong := a.logs.FilterMessageSnippet("correct").All(); len(wrong) > 0 {
			t.Errorf("got %v, want no warning", wrong)
		}
		closeAll(t, a, old, renamed)
	})
}

// A third node says that it is where another one is. Between the two others nothing happens,
// and all three logs name the setting.
func TestANodeThatClaimsTheAddressOfAnotherReplacesNobody(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		net := fabric.New(9)
		a, b := startGossip(t, net, 0, 1), startGossip(t, net, 1, 1, 0)
		within(t, time.Minute, "n0#1 n1#1", a, b)
		a.events()
		b.events()
		wrong := net.Transport(host(2), 7946)
		wrong.Advertise = host(0)
		config := cluster.Config{
			Name: "n2", Incarnation: 7, Address: host(0) + ":8090", Label: "test", Transport: wrong, Seeds: []string{host(1)},
		}
		core, logs := observer.New(zap.WarnLevel)
		config.Log = zap.New(core)
		c := &gossiper{host: host(2), up: map[string]bool{}}
		var err error
		if c.Gossip, err = cluster.Start(context.Background(), config, c.tell); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Minute)
		if told := append(a.events(), b.events()...); len(told) != 0 {
			t.Errorf("the two others were told %q, want nothing", told)
		}
		for name, logs := range map[string]*observer.ObservedLogs{"a": a.logs, "b": b.logs, "c": logs} {
			if n := logs.FilterMessageSnippet("--advertise").Len(); n == 0 || n > 30 {
				t.Errorf("%s named the setting %d times in 5 minutes, want 1 to 30: %v", name, n, logs.All())
			}
		}
		closeAll(t, a, b, c)
	})
}

// Two nodes say that their actors are at one address, and both answer gossip. Who heard of the
// wrong one first decides as the others do: for the one that was started first.
func TestOfTwoNodesWithOneActorAddressAllTakeTheSame(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		net := fabric.New(10)
		config := cluster.Config{Name: "n2", Incarnation: 7, Address: host(0) + ":8090", Label: "test", Transport: net.Transport(host(2), 7946)}
		wrong := &gossiper{host: host(2), up: map[string]bool{}}
		var err error
		if wrong.Gossip, err = cluster.Start(context.Background(), config, wrong.tell); err != nil {
			t.Fatal(err)
		}
		late := startGossip(t, net, 3, 8, 2)
		within(t, time.Minute, "n2#7 n3#8", late)
		right := startGossip(t, net, 0, 1, 2)
		within(t, time.Minute, "n0#1 n3#8", late, right)
		late.events()
		time.Sleep(5 * time.Minute)
		if told := late.events(); len(told) != 0 {
			t.Errorf("they take turns: %q", told)
		}
		if named := late.logs.FilterMessageSnippet("--advertise-actors").All(); len(named) == 0 || named[0].ContextMap()["member"] != "n2#7" {
			t.Errorf("got %v, want the setting of n2", late.logs.All())
		}
		closeAll(t, late, right, wrong)
	})
}

func TestANameThatIsTakenElsewhereIsHeld(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		net := fabric.New(8)
		a, b := startGossip(t, net, 0, 1), startGossip(t, net, 1, 1, 0)
		within(t, time.Minute, "n0#1 n1#1", a, b)
		config := cluster.Config{
			Name: "n1", Incarnation: 7, Address: "10.0.0.9:8090", Label: "test",
			Transport: net.Transport("10.0.0.9", 7946), Seeds: []string{host(0)},
		}
		other := &gossiper{host: "10.0.0.9", up: map[string]bool{}}
		var err error
		if other.Gossip, err = cluster.Start(context.Background(), config, other.tell); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		within(t, 0, "n0#1 n1#1", a)
		net.Crash(host(1))
		within(t, time.Minute, "n0#1 n1#7", a, other)
		closeAll(t, a, b, other)
	})
}
