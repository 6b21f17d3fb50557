package harness

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"kvferry/kv"
	"kvferry/tests/support/extent"
)

// TestLoss is like TestModes, for a test in which a server is lost or unreachable. Requests give their prefill server by name in
// one subtest, as vLLM's do, and by address in another, as SGLang's do. Decode always has a second prefill server, because any
// of them might have a request whose address is no longer known.
func TestLoss(t *testing.T, f func(t *testing.T, w *Cluster)) {
	t.Helper()
	TestLossIn(t, Modes, f)
}

// TestLossIn is TestLoss for some modes. Pooled engines take no addresses.
func TestLossIn(t *testing.T, modes []Mode, f func(t *testing.T, w *Cluster)) {
	t.Helper()
	extent.Few(t)
	naming := slices.DeleteFunc(slices.Clone(modes), func(m Mode) bool { return m == Pooled })
	for by, modes := range map[string][]Mode{"name": modes, "address": naming} {
		if len(modes) == 0 {
			continue
		}
		for _, mode := range modesOf(t, modes) {
			t.Run(string(mode)+" by "+by, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := NewCluster(t)
					w.Mode = mode
					w.fleet = &fleet{byAddress: by == "address", hosts: map[string]string{}}
					f(t, w)
					w.Close()
				})
			})
		}
	}
}

// fleet knows the prefill servers of a cluster, as a router does.
type fleet struct {
	byAddress bool

	mu    sync.Mutex
	hosts map[string]string // by instance: that of its first rank
}

// ByAddress reports whether requests give the address of their prefill server.
func (w *Cluster) ByAddress() bool { return w.fleet != nil && w.fleet.byAddress }

func addressOf(instance string) string { return instance + ":8998" }

// joinFleet notes an engine that has attached. If decode would have only one prefill server, it gets another on its own node,
// where that offers gossip no way around a cut.
func (w *Cluster) joinFleet(m *Member, instance string, e *Engine) {
	if e.IsPrefill {
		if e.Rank == (kv.Rank{}) {
			w.fleet.add(instance, m.Host)
		}
		return
	}
	if w.ByAddress() {
		e.named.Locate = w.fleet.locate
	}
	if w.fleet.size() < 2 {
		w.AttachInstance("healthy", e.Layout, true, m)
	}
}

func (f *fleet) add(instance, host string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hosts[instance] = host
}

func (f *fleet) size() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.hosts)
}

// locate gives the gossip port as the contact, because nodes on the fabric listen at no other.
func (f *fleet) locate(instance string) (address, contact string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return addressOf(instance), f.hosts[instance] + ":7946"
}
