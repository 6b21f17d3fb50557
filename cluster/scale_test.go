package cluster

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"kvferry/tests/support/extent"
)

var largeCluster = flag.Int("nodes", 40, "the size of the large cluster in tests of gossip's cost")

func TestIdleTrafficDoesNotGrowWithTheCluster(t *testing.T) {
	idle := func(nodes int) (got traffic) {
		withCluster(t, nodes, func(h *harness) {
			time.Sleep(10*time.Second + time.Duration(nodes)*100*time.Millisecond) // gossip repeats the joins
			got = h.measure(20 * time.Second)
		})
		return got
	}
	small, large := idle(10), idle(*largeCluster)
	if large.dials > 0 || large.packets > 1.2*small.packets || large.bytes > 1.2*small.bytes {
		t.Errorf("got %+v, want about %+v and no state exchange", large, small)
	}
}

func TestAnExchangeRepairsMissedNews(t *testing.T) {
	withCluster(t, 6, func(h *harness) {
		time.Sleep(10 * time.Second)
		cutPackets := func() {
			for i := range 5 {
				h.net.CutPackets(testHost(i), testHost(5))
			}
		}
		cutPackets()
		h.nodes[0].Announce(Engines{Prefill: true})
		time.Sleep(2 * time.Second)
		h.net.HealAll()
		h.awaitEngines(3*time.Second, h.nodes[1:], "n0", Engines{Prefill: true})

		cutPackets() // no digest arrives
		h.nodes[0].Announce(Engines{Decode: true})
		h.awaitEngines(2*exchangeEvery, h.nodes[1:], "n0", Engines{Decode: true})
	})
}

func TestExchangesBackOffWhileDigestsDiffer(t *testing.T) {
	var s exchangeSchedule
	exchanges, now := 0, time.Unix(0, 0)
	for range 1200 {
		now = now.Add(500 * time.Millisecond)
		if s.compare(now, false); s.begin(now) {
			exchanges++
			s.end(now, 1000)
		}
	}
	if exchanges < 20 || exchanges > 35 {
		t.Errorf("got %d exchanges in 10 minutes, want 20 to 35", exchanges)
	}
}

func TestALargePartitionCostsLittleAndHeals(t *testing.T) {
	extent.Rare(t, "a large cluster")
	for _, length := range []time.Duration{10 * time.Second, 90 * time.Second} {
		withCluster(t, *largeCluster, func(h *harness) {
			half := len(h.nodes) / 2
			h.split(half)
			h.awaitGroup(time.Minute, h.nodes[:half])
			h.awaitGroup(time.Minute, h.nodes[half:])
			if got := h.measure(length); got.dials > 1 {
				h.Errorf("got %.1f connections per node and second, want at most 1", got.dials)
			}
			h.net.HealAll()
			h.awaitGroup(15*time.Second, h.nodes)
			time.Sleep(15 * time.Second)
			h.await(0, "only the other half went down", h.nodes, func(n *testNode) bool { return int(n.downs.Load()) == half })
		})
	}
}

func TestAStartingNodeRetriesItsSeedSoon(t *testing.T) {
	withCluster(t, 1, func(h *harness) {
		_ = h.nodes[0].Close()
		early := h.add()
		time.Sleep(100 * time.Millisecond)
		h.nodes = nil
		h.nodes = []*testNode{h.add(), early}
		h.awaitGroup(joinRetryMin, h.nodes)
	})
}

func TestRosterEqualsView(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(what string) int { return rapid.IntRange(0, 7).Draw(t, what) }
		self := Member{Name: "7", Incarnation: 1, Address: "a:7", Gossip: "g:7"}
		v, r := NewView(self), newRoster(self)
		for range 80 {
			m := Member{Name: fmt.Sprint(draw("name")), Incarnation: uint64(draw("incarnation") % 2),
				Address: fmt.Sprint("a:", draw("actors")), Gossip: fmt.Sprint("g:", draw("gossip"))}
			change := []Change{Alive{m}, Gone{m.Name, m.Incarnation, Dead}, Answered{m.Name, m.Incarnation},
				AnsweredActors{m.Name, m.Incarnation}}[draw("change")%4]
			next, want := v.Step(change)
			affected, got := r.step(m, change)
			if !slices.Equal(got, want) || !slices.Equal(r.members(), next.Members()) {
				t.Fatalf("%+v: got %v and %v, want %v and %v", change, got, r.members(), want, next.Members())
			}
			for _, c := range next.Claimants() {
				if !slices.Contains(v.Claimants(), c) && !slices.Contains(affected.Claimants(), c) {
					t.Fatalf("%+v: the new claimant %v is not reported", change, c)
				}
			}
			v = next
		}
	})
}

func TestAColdStartLosesNoMember(t *testing.T) {
	withCluster(t, *largeCluster, func(h *harness) {
		h.await(0, "no member went down", h.nodes, func(n *testNode) bool { return n.downs.Load() == 0 })
	})
}
