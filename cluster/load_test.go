package cluster

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/tests/support/fabric"
)

// ask returns how long Ask takes to report a node as unresponsive, or 0 if it does not.
func (n *testNode) ask(name string) time.Duration {
	start, failed := time.Now(), make(chan struct{})
	n.Ask(name, 1, func(Member) { close(failed) })
	select {
	case <-failed:
		return time.Since(start)
	case <-time.After(2 * patienceMax):
		return 0
	}
}

func TestAProbeWithLateTimersDoesNotCount(t *testing.T) {
	withCluster(t, 2, func(h *harness) {
		n := h.nodes[0]
		n.sendDelay.Store(int64(2 * lateAfter))
		h.split(1)
		time.AfterFunc(1500*time.Millisecond, h.net.HealAll)
		if took := n.ask("n1"); took != 0 {
			h.Errorf("a live node was reported after %v", took)
		}
		h.net.Crash(testHost(1))
		if took := n.ask("n1"); took < patienceMax {
			h.Errorf("a dead node: got a report after %v, want one after %v", took, patienceMax)
		}
	})
}

func TestAProbeWithUnreadPacketsDoesNotCount(t *testing.T) {
	withCluster(t, 2, func(h *harness) {
		n := h.nodes[0]
		n.sendDelay.Store(int64(time.Second))
		h.nodes[1].Ask("n0", 1, func(Member) {}) // sending the ack blocks n's reader
		time.Sleep(time.Millisecond)
		n.sendDelay.Store(0)
		if took := n.ask("n1"); took != 0 {
			h.Errorf("a live node was reported after %v", took)
		}
	})
}

func TestSlowAnswersGiveAnUnresponsiveNodeMoreTime(t *testing.T) {
	for _, latency := range []time.Duration{60 * time.Millisecond, 130 * time.Millisecond} { // acks within and after ProbeTimeout
		withCluster(t, 8, func(h *harness) {
			time.Sleep(5 * time.Second)
			h.net.SetFaults(fabric.Faults{Latency: latency})
			time.Sleep(15 * time.Second)
			h.split(7)
			time.Sleep(8 * time.Second)
			h.net.HealAll()
			h.net.SetFaults(fabric.DefaultFaults)
			time.Sleep(2 * signPeriods * watchEvery)
			h.await(0, "no member went down", h.nodes, func(n *testNode) bool { return n.downs.Load() == 0 })
			h.await(0, "the patience has ended", h.nodes, func(n *testNode) bool { return n.load.patience(time.Now()) == 0 })
		})
	}
}

func TestPartitionsAreNoSignOfOverload(t *testing.T) {
	for _, at := range []int{1, 8} {
		withCluster(t, 16, func(h *harness) {
			h.split(at)
			time.Sleep(2 * time.Second)
			if got, want := h.nodes[0].ask("n15"), 400*time.Millisecond; got != want {
				h.Errorf("got a report after %v, want %v", got, want)
			}
			time.AfterFunc(20*time.Second, h.net.HealAll)
			for range 40 {
				time.Sleep(time.Second)
				if slices.ContainsFunc(h.nodes, func(n *testNode) bool { return n.load.patience(time.Now()) > 0 }) {
					h.Fatal("a healthy node delays its verdicts")
				}
			}
		})
	}
}

func TestProbesOfALiveNodeThatIsDeclaredDeadBackOff(t *testing.T) {
	withCluster(t, 6, func(h *harness) {
		time.Sleep(10 * time.Second)
		idle, peer := h.measure(time.Minute), h.nodes[1]
		h.nodes[0].inbox.put(note{kind: noteGone, name: gossipName(peer.self), gossip: peer.self.Gossip, meta: peer.identity})
		if extra := (h.measure(time.Minute).packets - idle.packets) * 6 / 2; extra < 0.4 || extra > 0.8 || h.nodes[0].downs.Load() > 0 {
			h.Errorf("got %.1f probes a second and %d Down, want about 0.6 and none", extra, h.nodes[0].downs.Load())
		}
	})
}

func TestAddressChecksAreBounded(t *testing.T) {
	withCluster(t, 10, func(h *harness) {
		var open, total atomic.Int64
		h.askActors = func(context.Context, string) (string, error) {
			total.Add(1)
			defer open.Add(-1)
			if got := open.Add(1); got > checksMax {
				h.Errorf("got %d checks at once, want at most %d", got, checksMax)
			}
			time.Sleep(time.Second)
			return "", nil
		}
		for _, want := range []int64{9, 18} {
			for range 20 {
				for _, n := range h.nodes[1:] {
					h.nodes[0].Unanswered(n.self.Name, 1)
				}
				time.Sleep(time.Second)
			}
			if got := total.Load(); got != want {
				h.Errorf("got %d checks, want %d", got, want)
			}
			time.Sleep(warnAgain)
		}
	})
}

func TestANodeWhoseAnswersAreAllLateStaysAMember(t *testing.T) {
	withCluster(t, 4, func(h *harness) {
		h.net.SetFaults(fabric.Faults{Latency: 500 * time.Millisecond})
		time.Sleep(15 * time.Second)
		if took := h.nodes[0].ask("n1"); took != 0 {
			h.Errorf("a live node was reported after %v", took)
		}
		h.await(0, "no member went down", h.nodes, func(n *testNode) bool { return n.downs.Load() == 0 })
		h.net.Crash(testHost(3))
		h.awaitGroup(time.Minute, h.nodes[:3])
	})
}

func TestFalseDeathReportsCauseNoExtraProbesUnderOverload(t *testing.T) {
	withCluster(t, 8, func(h *harness) {
		time.Sleep(5 * time.Second)
		h.net.SetFaults(fabric.Faults{Latency: 60 * time.Millisecond})
		before := h.measure(20 * time.Second)
		for _, peer := range h.nodes[1:] {
			h.nodes[0].inbox.put(note{kind: noteGone, name: gossipName(peer.self), gossip: peer.self.Gossip, meta: peer.identity})
		}
		if got := h.measure(20 * time.Second); got.packets > 1.1*before.packets {
			h.Errorf("got %.1f packets per node and second, want %.1f as before", got.packets, before.packets)
		}
	})
}
