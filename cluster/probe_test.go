package cluster

import (
	"testing"
	"time"
)

func noDowns(n *testNode) bool { return n.downs.Load() == 0 }

func TestAPauseOfTheNetworkRemovesNoMember(t *testing.T) {
	for name, cut := range map[string]func(*harness){
		"one node":      func(h *harness) { h.split(1) },
		"two halves":    func(h *harness) { h.split(2) },
		"one direction": func(h *harness) { h.net.CutOneWay(testHost(0), testHost(1)) },
	} {
		t.Run(name, func(t *testing.T) {
			withTiming(t, 4, Timing{}, func(h *harness) {
				for range 3 { // a short time between two pauses starts the count again
					cut(h)
					time.AfterFunc(10*time.Second, h.net.HealAll)
					time.AfterFunc(noticedAfter, func() {
						h.nodes[0].Ask("n3", 1, func(Member) { h.Error("Ask has reported a live node") })
					})
					time.Sleep(12 * time.Second)
				}
				h.nodes[3].Announce(Engines{Decode: true})
				h.awaitEngines(10*time.Second, h.nodes[:3], "n3", Engines{Decode: true})
				time.Sleep(time.Minute)
				h.await(0, "no member went down", h.nodes, noDowns)
			})
		})
	}
}

func TestASilentMemberIsDeadAfterPeerTimeout(t *testing.T) {
	for _, timeout := range []time.Duration{0, 2 * time.Second, 40 * time.Second} {
		withTiming(t, 4, Timing{PeerTimeout: timeout}, func(h *harness) {
			want := h.nodes[0].config.Timing.PeerTimeout
			if timeout == 0 && want != 15*time.Second {
				h.Errorf("got a default of %v, want 15s", want)
			}
			h.net.Crash(testHost(3))
			var asked time.Duration
			start, reported := time.Now(), make(chan struct{})
			time.AfterFunc(noticedAfter, func() {
				h.nodes[0].Ask("n3", 1, func(Member) {
					asked = time.Since(start)
					close(reported)
				})
			})
			time.Sleep(want - time.Millisecond)
			h.await(0, "no member went down", h.nodes[:3], noDowns)
			h.awaitGroup(8*time.Second, h.nodes[:3])
			<-reported
			if asked < want || asked > want+1200*time.Millisecond {
				h.Errorf("Ask has reported after %v, want %v", asked, want)
			}
		})
	}
}

func TestARefusalCountsAtOnce(t *testing.T) {
	withTiming(t, 4, Timing{}, func(h *harness) {
		h.net.Kill(testHost(3))
		if took := h.nodes[0].ask("n3"); took == 0 || took > 410*time.Millisecond {
			h.Errorf("got a report after %v, want one after two pings", took)
		}
		h.awaitGroup(7*time.Second, h.nodes[:3])
	})
}

func TestARefusalEndsTheWaitForASilentMember(t *testing.T) {
	withTiming(t, 2, Timing{}, func(h *harness) {
		h.net.CutPackets(testHost(1), testHost(0)) // as if it were frozen: its port still accepts
		time.AfterFunc(5*time.Second, func() { h.net.Kill(testHost(1)) })
		if took := h.nodes[0].ask("n1"); took < 5*time.Second || took > 6*time.Second {
			h.Errorf("got a report after %v, want one within a second of the kill at 5s", took)
		}
	})
}

func TestAReportOfDeathStartsTheNodesOwnCount(t *testing.T) {
	withTiming(t, 2, Timing{}, func(h *harness) {
		peer := h.nodes[1]
		h.split(1)
		h.nodes[0].inbox.put(note{kind: noteGone, name: gossipName(peer.self), gossip: peer.self.Gossip, meta: peer.identity})
		time.Sleep(10 * time.Second)
		h.net.HealAll()
		time.Sleep(time.Minute)
		h.await(0, "no member went down", h.nodes, noDowns)
	})
}
