package mem

import (
	"testing"
	"time"

	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

func newNetwork(t *testing.T, c Config) *Network {
	t.Helper()
	n, err := NewNetwork(c)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func TestContract(t *testing.T) {
	rdmatest.Run(t, func(t *testing.T) (a, b rdma.Provider) {
		n := newNetwork(t, Config{})
		return n.Provider("a"), n.Provider("b")
	})
}

func TestContractWithUnorderedWrites(t *testing.T) {
	extent.Rare(t, "repeats the contract")
	// Delays of 0 to 6 ms keep some writes pending until the suite calls Quiesce, Revoke or Fence.
	staggered := func(_, _ string, w *rdma.Write) Fate {
		return Fate{Delay: time.Duration((w.ID+3)%4) * 2 * time.Millisecond}
	}
	for name, delay := range map[string]time.Duration{"revoke closes at once": 0, "revoke is delayed": time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			rdmatest.Run(t, func(t *testing.T) (a, b rdma.Provider) {
				n := newNetwork(t, Config{Clock: &orderedClock{}, Unordered: true, RevokeDelay: delay, Fate: staggered})
				return n.Provider("a"), n.Provider("b")
			})
		})
	}
}

func TestContractThroughFaultsThatDoNothing(t *testing.T) {
	extent.Rare(t, "repeats the contract")
	rdmatest.Run(t, func(t *testing.T) (a, b rdma.Provider) {
		n := newNetwork(t, Config{})
		return NewFaults(n.Provider("a"), FaultsConfig{}), NewFaults(n.Provider("b"), FaultsConfig{})
	})
}
