// Package mem implements rdma.Provider inside one process: the providers of a Network copy
// directly between registered memory. It runs in real time, under testing/synctest, or
// deterministically on a simulator's clock. Fate and Cut inject faults into the network,
// and Faults injects them into any provider.
package mem

import (
	"fmt"
	"slices"
	"sync"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// Network connects the providers of one process.
type Network struct {
	config Config

	// mu guards the network and all its providers. It is released while bytes are copied.
	mu        sync.Mutex
	providers []*Provider // not closed, oldest first
	created   uint64
	cut       map[link]bool
	waiters   []waiter
}

// link is a pair of provider names, the smaller one first.
type link struct{ a, b string }

func linkOf(a, b string) link { return link{min(a, b), max(a, b)} }

func (l link) cutError() error { return fmt.Errorf("mem: the link between %s and %s is cut", l.a, l.b) }

// NewNetwork returns a network without providers.
func NewNetwork(c Config) (*Network, error) {
	if err := c.resolve(); err != nil {
		return nil, err
	}
	return &Network{config: c, cut: map[link]bool{}}, nil
}

// Provider adds a provider. Fate and Cut refer to it by name. Names may repeat, but
// endpoints do not, so a restarted node is not mistaken for its predecessor.
func (n *Network) Provider(name string) *Provider {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.created++
	p := &Provider{net: n, name: name, endpoint: fmt.Sprintf("mem:%s/%d", name, n.created), grants: map[rdma.GrantID]*grant{}}
	p.core.Init(&n.mu, provider.Options{
		Name: "mem", Window: n.config.Window, HandshakeTimeout: n.config.ConnectTimeout, AfterFunc: n.config.Clock.AfterFunc,
	})
	n.providers = append(n.providers, p)
	return p
}

// Pump arranges for the function take to run on the network's clock whenever p has new events.
// take must poll p. It is called until no event is left, p is closed, or it returns false.
// p must be a provider of this network. Pump replaces the goroutine that waits in Poll, and
// needs a clock that runs on one goroutine. Its signature fits actors.Env.Pump.
func (n *Network) Pump(p rdma.Provider, take func() bool) {
	core, scheduled := &p.(*Provider).core, false
	core.OnEvent = func() {
		if scheduled {
			return
		}
		scheduled = true
		n.config.Clock.AfterFunc(0, func() {
			scheduled = false
			for !core.Closed && core.Events.Len() > 0 && take() {
			}
		})
	}
}

// Cut disconnects the providers named a from those named b. They cannot connect until Heal.
func (n *Network) Cut(a, b string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.disconnectLocked(linkOf(a, b))
	n.cut[linkOf(a, b)] = true
}

func (n *Network) disconnectLocked(l link) {
	for _, p := range n.providers {
		for _, s := range p.core.SortedLocked() {
			if s.peer != nil && linkOf(p.name, s.peer.owner.name) == l {
				s.FailLocked(l.cutError())
			}
		}
	}
}

// Heal undoes Cut. Sessions that were disconnected stay so.
func (n *Network) Heal(a, b string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.cut, linkOf(a, b))
}

// waiter is an action that must wait for a copy on another goroutine.
type waiter struct {
	ready func() bool
	run   func()
}

// whenLocked calls run as soon as ready reports true. If the clock and the network's callers
// share one goroutine, no copy can be in progress, so run is called at once. The exception is a
// call to the network from Config.Fate. The write that Fate was given is still in session.active,
// so run may be postponed until that write completes.
func (n *Network) whenLocked(ready func() bool, run func()) {
	n.waiters = append(n.waiters, waiter{ready, run})
	n.runWaitersLocked()
}

// runWaitersLocked runs the waiters that are ready, oldest first.
func (n *Network) runWaitersLocked() {
	for {
		i := slices.IndexFunc(n.waiters, func(w waiter) bool { return w.ready() })
		if i < 0 {
			return
		}
		run := n.waiters[i].run
		n.waiters = slices.Delete(n.waiters, i, i+1)
		run()
	}
}
