package rooms

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/node"
	"kvferry/tests/support/device"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// twoHosts is a pair of GPUs whose nodes have verbs and tcp.
type twoHosts struct {
	*gpus
	cards  *mem.Network
	silent atomic.Bool // verbs neither connects nor reports an error
}

// newTwoHosts returns a pair that has gone direct. config applies to the node of the host configured.
func newTwoHosts(w *harness.Cluster, configured string, config func(*node.Config)) *twoHosts {
	h := &twoHosts{}
	var err error
	if h.cards, err = mem.NewNetwork(mem.Config{}); err != nil {
		w.T.Fatal(err)
	}
	w.Config = func(host string, c *node.Config) {
		card := silentCard{device.Reach(h.cards.Provider(host)), &h.silent}
		c.Embed.Providers = []rdma.Provider{renamed{card, "verbs"}, renamed{w.Data.Provider(host + "-tcp"), "tcp"}}
		c.Paths = nil
		if host == configured {
			config(c)
		}
	}
	h.gpus = newGPUs(w, harness.Direct, harness.Direct, interleaved)
	h.carries("direct")
	return h
}

// loseCards ends the session of verbs, and lets no other connect for some time.
func (h *twoHosts) loseCards(d time.Duration) {
	h.silent.Store(true)
	h.cards.Cut(prefillHost, decodeHost)
	h.cards.Heal(prefillHost, decodeHost)
	time.AfterFunc(d, func() { h.silent.Store(false) })
}

func TestAPairReturnsFromTCPAndItsTriesFailNoRoom(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		w.Fate = func(_, _ string, _ *rdma.Write) mem.Fate { return mem.Fate{Delay: time.Second} } // so that each try interrupts a write
		h := newTwoHosts(w, "", nil)
		const outage = 90 * time.Second
		h.loseCards(outage)
		h.carries("ring")
		for began := time.Now(); time.Since(began) < outage+time.Minute; {
			h.Complete(h.Carry(h.ask(), true))
		}
		h.carries("direct")
		h.uses("verbs", "ready", "direct", "")
		h.AtRest()
	})
}

func TestAPairThatRequiresOnlyTCPReturnsFromIt(t *testing.T) {
	for _, host := range []string{prefillHost, decodeHost} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			h := newTwoHosts(w, host, func(c *node.Config) { c.Require = []string{"tcp"} })
			h.loseCards(10 * time.Second)
			h.carries("ring")
			time.Sleep(time.Minute)
			h.uses("verbs", "ready", "direct", "")
		})
	}
}

func TestOneHostReturnsToSharedMemoryIfCardsThatHaveWorkedFail(t *testing.T) {
	for _, providers := range []int{2, 3} { // without and with tcp
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			h := &oneHost{config: func(c *node.Config) { c.Embed.Providers = c.Embed.Providers[:providers] }}
			g := h.start(w, prefillHost, harness.Direct, harness.Direct)
			g.uses("verbs", "ready", "direct", "")
			g.carries("direct")
			h.silent.Store(true)
			h.cards.Cut(prefillHost, decodeHost)
			g.carries("ring")
			s, err := g.Nodes[0].Status(w.Ctx(time.Second))
			if err != nil || s.Pairs[0].Paths[0].Provider != "shm" {
				t.Errorf("got the pairs %+v (%v), want one over shm", s.Pairs, err)
			}
		})
	}
}

func TestAnIdlePairReturnsFromTCP(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		h := newTwoHosts(w, "", nil)
		h.loseCards(time.Minute)
		h.carries("ring")
		time.Sleep(3 * time.Minute)
		h.uses("verbs", "ready", "direct", "")
		h.carries("direct")
	})
}

func TestAPairReturnsFromTCPAfterItsNodesHaveLostEachOther(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		h := newTwoHosts(w, "", nil)
		h.loseCards(3 * time.Minute)
		w.Net.Cut(prefillHost, decodeHost)
		time.Sleep(time.Minute)
		w.Net.HealAll()
		time.Sleep(time.Minute)
		h.carries("ring")
		time.Sleep(3 * time.Minute)
		h.uses("verbs", "ready", "direct", "")
	})
}

func TestAPairThatMayNotFallBackWaitsForItsProvider(t *testing.T) {
	extent.Slow(t)
	for why, config := range map[string]func(*node.Config){
		"got tcp, want shm or verbs (setting require)": func(c *node.Config) { c.Require = []string{"verbs"} },
		"got tcp, want shm or verbs or efa":            func(c *node.Config) { c.Require = []string{"efa"} },
		"got ring, want direct (setting require)":      func(c *node.Config) { c.Require = []string{"direct"} },
		"got ring, want direct (setting paths)":        func(c *node.Config) { c.Paths = []string{"direct"} },
	} {
		for _, host := range []string{prefillHost, decodeHost} {
			t.Run(fmt.Sprint(why, " at ", host), func(t *testing.T) {
				harness.Test(t, func(t *testing.T, w *harness.Cluster) {
					h := newTwoHosts(w, host, config)
					for _, idle := range []time.Duration{0, 2 * time.Minute} {
						time.Sleep(idle)
						h.loseCards(10 * time.Second)
						h.carries("direct")
					}
					h.loseCards(time.Minute)
					time.Sleep(45 * time.Second)
					h.refuses(why)
					time.Sleep(time.Minute)
					h.carries("direct")
				})
			})
		}
	}
}

func TestOneHostThatRequiresDirectWaitsForItsCards(t *testing.T) {
	onEitherSide(t, func(c *node.Config) { c.Require = []string{"direct"} }, func(w *harness.Cluster, h *oneHost, host string) {
		g := h.start(w, host, harness.Direct, harness.Direct)
		g.uses("verbs", "ready", "direct", "")
		g.carries("direct")
		h.cards.Cut(prefillHost, decodeHost)
		time.AfterFunc(10*time.Second, func() { h.cards.Heal(prefillHost, decodeHost) })
		g.carries("direct")
		g.uses("verbs", "ready", "direct", "")
	})
}
