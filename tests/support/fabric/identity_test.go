package fabric_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/cluster"
	"kvferry/tests/support/fabric"
)

func TestRestartInPlaceReplacesTheOldIncarnationOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := fabric.New(6)
		all := startFive(t, net)
		all[0].events()
		net.Crash(host(2))
		again := startGossip(t, net, 2, 2, 0)
		now := append(slices.Clone(all[:2]), all[3], all[4], again)
		within(t, time.Minute, "n0#1 n1#1 n2#2 n3#1 n4#1", now...)
		time.Sleep(time.Minute) // gossip declares the old incarnation dead
		want := []string{"down n2#1 replaced", "up n2#2"}
		if got := all[0].events(); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		for _, g := range now { // no node may warn about its settings
			if wrong := g.logs.FilterMessageSnippet("correct").All(); len(wrong) > 0 {
				t.Errorf("%s: a restart is logged as a wrong setting: %v", g.host, wrong)
			}
		}
		closeAll(t, append(now, all[2])...)
	})
}

func TestLowerIncarnationReplacesACrashedNodeAtItsAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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

// A restart under a new name must not make other nodes warn about a wrong setting.
func TestNewNameAtAnOldAddressCausesNoSettingWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := fabric.New(12)
		a, old := startGossip(t, net, 0, 1), startGossip(t, net, 1, 2, 0)
		within(t, time.Minute, "n0#1 n1#2", a, old)
		net.Crash(host(1))
		renamed := &gossiper{host: host(1), up: map[string]bool{}}
		var err error
		if renamed.Gossip, err = cluster.Start(context.Background(), cluster.Config{
			Name: "renamed", Incarnation: 3, Address: host(1) + ":8090", Label: "test", Transport: net.Transport(host(1), 7946), Seeds: []string{host(0)},
		}, renamed.record); err != nil {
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

// A third node advertises another node's address. The other two nodes see no membership change,
// and all three log the setting to correct.
func TestAdvertisingALiveNodesAddressDoesNotReplaceIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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
		if c.Gossip, err = cluster.Start(context.Background(), config, c.record); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Minute)
		if recorded := append(a.events(), b.events()...); len(recorded) != 0 {
			t.Errorf("the other two nodes got events %q, want none", recorded)
		}
		for name, logs := range map[string]*observer.ObservedLogs{"a": a.logs, "b": b.logs, "c": logs} {
			if n := logs.FilterMessageSnippet("--advertise").Len(); n == 0 || n > 30 {
				t.Errorf("%s named the setting %d times in 5 minutes, want 1 to 30: %v", name, n, logs.All())
			}
		}
		closeAll(t, a, b, c)
	})
}

// Two live nodes advertise the same actor address. n0 wins, even at a node that learned of n2
// first. n0 has the lower incarnation, but it wins because it also gossips from that address's host.
func TestTheNodeOnTheSameHostWinsAnActorAddressConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := fabric.New(10)
		config := cluster.Config{Name: "n2", Incarnation: 7, Address: host(0) + ":8090", Label: "test", Transport: net.Transport(host(2), 7946)}
		wrong := &gossiper{host: host(2), up: map[string]bool{}}
		var err error
		if wrong.Gossip, err = cluster.Start(context.Background(), config, wrong.record); err != nil {
			t.Fatal(err)
		}
		late := startGossip(t, net, 3, 8, 2)
		within(t, time.Minute, "n2#7 n3#8", late)
		right := startGossip(t, net, 0, 1, 2)
		within(t, time.Minute, "n0#1 n3#8", late, right)
		late.events()
		time.Sleep(5 * time.Minute)
		if recorded := late.events(); len(recorded) != 0 {
			t.Errorf("the two nodes keep replacing each other: %q", recorded)
		}
		if named := late.logs.FilterMessageSnippet("--advertise-actors").All(); len(named) == 0 || named[0].ContextMap()["member"] != "n2#7" {
			t.Errorf("got %v, want a warning about n2's --advertise-actors", late.logs.All())
		}
		closeAll(t, late, right, wrong)
	})
}

func TestDuplicateNameWaitsUntilItsOwnerIsDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := fabric.New(8)
		a, b := startGossip(t, net, 0, 1), startGossip(t, net, 1, 1, 0)
		within(t, time.Minute, "n0#1 n1#1", a, b)
		config := cluster.Config{
			Name: "n1", Incarnation: 7, Address: "10.0.0.9:8090", Label: "test",
			Transport: net.Transport("10.0.0.9", 7946), Seeds: []string{host(0)},
		}
		other := &gossiper{host: "10.0.0.9", up: map[string]bool{}}
		var err error
		if other.Gossip, err = cluster.Start(context.Background(), config, other.record); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		within(t, 0, "n0#1 n1#1", a)
		net.Crash(host(1))
		within(t, time.Minute, "n0#1 n1#7", a, other)
		closeAll(t, a, b, other)
	})
}
