package rooms

import (
	"sync/atomic"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/device"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// oneHost gives each node the providers of a host with cards, all of which reach the other node.
type oneHost struct {
	cards  *mem.Network
	tears  atomic.Bool // probes break their link
	silent atomic.Bool // verbs neither connects nor reports an error
	cut    bool        // verbs fails to connect
	full   bool        // decode's card refuses its GPU
	config func(*node.Config)
	each   func(host string, c *node.Config) // for both nodes
}

type silentCard struct {
	rdma.Provider
	silent *atomic.Bool
}

func (p silentCard) Connect(c rdma.Connection) error {
	if p.silent.Load() {
		return nil
	}
	return p.Provider.Connect(c)
}

// start starts both nodes. h.config applies to the node of the host configured.
func (h *oneHost) start(w *harness.Cluster, configured string, prefill, decode harness.Mode) *gpus {
	var err error
	if h.cards, err = mem.NewNetwork(mem.Config{Fate: func(_, _ string, write *rdma.Write) mem.Fate {
		return mem.Fate{Tear: isProbe(write) && h.tears.Load()}
	}}); err != nil {
		w.T.Fatal(err)
	}
	if h.cut {
		h.cards.Cut(prefillHost, decodeHost)
	}
	w.Config = func(host string, c *node.Config) {
		var card rdma.Provider = silentCard{device.Reach(h.cards.Provider(host)), &h.silent}
		if h.full && host == decodeHost {
			card = &fullCard{Provider: card}
		}
		c.Embed.Providers = []rdma.Provider{renamed{w.Data.Provider(host + "-shm"), "shm"}, renamed{card, "verbs"}, renamed{w.Data.Provider(host + "-tcp"), "tcp"}}
		if h.each != nil {
			h.each(host, c)
		}
		if host == configured && h.config != nil {
			h.config(c)
		}
	}
	return newGPUs(w, prefill, decode, interleaved)
}

// uses requires that both nodes show a provider for the pair, besides what shows requires.
func (g *gpus) uses(provider, state, path, why string) {
	g.t.Helper()
	time.Sleep(3 * time.Second)
	g.shows(state, path, why)
	for _, n := range g.Nodes {
		if s, err := n.Status(g.Cluster.Ctx(time.Second)); err != nil || s.Pairs[0].Paths[0].Provider != provider {
			g.t.Fatalf("%s: got %+v and %v, want %s", n.Self(), s.Pairs, err, provider)
		}
	}
}

// onEitherSide runs f for each node as the one that is configured, with links that go idle and with links that do not.
func onEitherSide(t *testing.T, config func(*node.Config), f func(w *harness.Cluster, h *oneHost, host string)) {
	for _, host := range []string{prefillHost, decodeHost} {
		for _, keepOpen := range []bool{false, true} {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				f(w, &oneHost{config: func(c *node.Config) {
					if c.Links.KeepOpen = keepOpen; config != nil {
						config(c)
					}
				}}, host)
			})
		}
	}
}

func TestTwoGPUsOfOneHostGoDirect(t *testing.T) {
	for _, config := range []func(*node.Config){
		nil,
		func(c *node.Config) { c.Require = []string{"direct", "verbs"} },
		func(c *node.Config) { c.Paths = []string{"direct"} },
	} {
		onEitherSide(t, config, func(w *harness.Cluster, h *oneHost, host string) {
			g := h.start(w, host, harness.Direct, harness.Direct)
			g.Complete(g.Carry(g.ask(), true)) // while the link changes
			g.uses("verbs", "ready", "direct", "")
			g.carries("direct")
			g.AtRest() // the link goes idle
			g.carries("direct")
		})
	}
}

func TestOneHostKeepsSharedMemoryIfEitherSideRulesOutTheCards(t *testing.T) {
	extent.Slow(t)
	for why, config := range map[string]func(*node.Config){
		"the setting paths does not allow":    func(c *node.Config) { c.Paths = []string{"ring"} },
		"verbs is not in use":                 func(c *node.Config) { c.Require = []string{"shm"} },
		"no provider that reaches device mem": func(c *node.Config) { c.Embed.Providers = c.Embed.Providers[:1] },
	} {
		onEitherSide(t, config, func(w *harness.Cluster, h *oneHost, host string) {
			g := h.start(w, host, harness.Direct, harness.Direct)
			g.carries("ring")
			g.uses("shm", "ready", "ring", why)
		})
	}
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		g := (&oneHost{full: true}).start(w, "", harness.Direct, harness.Direct)
		g.carries("ring")
		g.uses("shm", "ready", "ring", "BAR1 is full")
	})
}

func TestOneHostFollowsTheEnginesThatAttach(t *testing.T) {
	extent.Slow(t)
	onEitherSide(t, nil, func(w *harness.Cluster, h *oneHost, host string) {
		g := h.start(w, host, harness.Named, harness.Named)
		g.uses("shm", "ready", "mapped", "")
		replace := func(e **harness.Engine, on int, mode harness.Mode) {
			if err := (*e).Detach(w.Ctx(time.Minute)); err != nil {
				g.t.Fatal(err)
			}
			w.Mode = mode
			*e = w.Attach(g.Nodes[on], (*e).ID().Instance, (*e).Layout, kv.Rank{}, on == 0)
			g.Wait()
			g.Complete(g.Carry(g.ask(), true))
		}
		replace(&g.Decode, 1, harness.Direct)
		g.uses("shm", "ready", "ring", "the provider shm does not reach device memory")
		replace(&g.Prefill[0], 0, harness.Direct)
		g.uses("verbs", "ready", "direct", "")
		replace(&g.Decode, 1, harness.Direct)
		g.carries("direct")
		g.AtRest()
		replace(&g.Decode, 1, harness.Ring)
		g.uses("shm", "ready", "ring", "decode: the engine has not exported")
	})
}

func TestOneHostReturnsToSharedMemoryWhileItsProbesFail(t *testing.T) {
	onEitherSide(t, nil, func(w *harness.Cluster, h *oneHost, host string) {
		h.tears.Store(true)
		g := h.start(w, host, harness.Direct, harness.Direct)
		for range 3 {
			time.Sleep(15 * time.Second)
			g.carries("ring")
			g.uses("shm", "ready", "ring", "the link broke under the probe")
		}
		h.tears.Store(false)
		time.Sleep(time.Minute)
		g.uses("verbs", "ready", "direct", "")
		g.carries("direct")
	})
}

func TestOneHostReturnsToSharedMemoryIfItsCardsDoNotConnect(t *testing.T) {
	extent.Rare(t, "many retries")
	for _, silent := range []bool{false, true} {
		onEitherSide(t, nil, func(w *harness.Cluster, h *oneHost, host string) {
			h.silent.Store(silent)
			h.cut = !silent
			g := h.start(w, host, harness.Direct, harness.Direct)
			g.carries("ring")
			g.uses("shm", "ready", "ring", "verbs is not in use: ")
			time.Sleep(20 * time.Minute) // an idle link then tries the cards again, while a room waits
			g.carries("ring")
		})
	}
}

func TestOneHostThatRequiresDirectTriesItsCardsAgain(t *testing.T) {
	onEitherSide(t, func(c *node.Config) { c.Require = []string{"direct"} }, func(w *harness.Cluster, h *oneHost, host string) {
		h.silent.Store(true)
		g := h.start(w, host, harness.Direct, harness.Direct)
		time.Sleep(10 * time.Second)
		g.uses("shm", "waiting", "ring", "verbs is not in use: ")
		g.refuses("path: got ring, want direct (setting require)")
		h.silent.Store(false)
		time.Sleep(2 * time.Minute)
		g.uses("verbs", "ready", "direct", "")
		g.carries("direct")
	})
}
