package rooms

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/engine"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
)

// newShared returns a pair on one GPU that has no links, with the default settings.
func newShared(w *harness.Cluster) *local {
	l := newLocal(w)
	l.prefill.Links = &messages.GpuLinks{Id: []byte{1}, Shares: true}
	l.decode.Links = &messages.GpuLinks{Id: []byte{1}, Shares: true}
	w.Config = func(string, *node.Config) {}
	return l
}

// sharesGPU reports whether the pair is one of newShared, whose outbox on the GPU may fail without an alert.
func (g *gpus) sharesGPU() bool { return g.Cluster.GPU != nil && g.Cluster.GPU(true).Links.GetShares() }

// twice runs the rooms during which prefill makes an outbox of either kind, and decode maps it.
func (l *local) twice() {
	l.t.Helper()
	for range 2 {
		l.warm()
		time.Sleep(time.Second)
	}
}

func TestTwoEnginesOnOneGPUTakePeerFromTheirFirstWriteOn(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		l := newShared(w).start(w, harness.Ring)
		l.unlinked("ready", "peer", "")
		l.holds(0, 0)
		l.twice()
		l.carries("peer")
		l.holds(1, 1)
	})
}

func TestNoOtherPairGetsAnOutboxOnTheGPUByDefault(t *testing.T) {
	for name, c := range map[string]struct {
		mode    harness.Mode
		engines func(*local)
		nodes   func(*node.Config)
		path    string
	}{
		"two GPUs":        {engines: func(l *local) { l.decode.Links.Id = []byte{2} }},
		"prefill's offer": {engines: func(l *local) { l.prefill.Links.Shares = false }},
		"decode's offer":  {engines: func(l *local) { l.decode.Links.Shares = false }},
		"a list":          {nodes: func(c *node.Config) { c.Paths = []string{"direct", "ring"} }},
		"unverified":      {nodes: func(c *node.Config) { c.Verify = "off" }},
		"tcp":             {nodes: func(c *node.Config) { c.Embed.Providers = c.Embed.Providers[2:] }},
		"direct RDMA":     {mode: harness.Direct, path: "direct"},
	} {
		t.Run(name, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				l := newShared(w)
				l.prefill.Driver = func(m engine.Map) error {
					if !m.Host {
						t.Error("prefill makes an outbox on its GPU")
					}
					return nil
				}
				if c.engines != nil {
					c.engines(l)
				}
				if c.nodes != nil {
					l.host.each = func(_ string, config *node.Config) { c.nodes(config) }
				}
				mode, path := harness.Ring, "ring"
				if c.path != "" {
					mode, path = c.mode, c.path
				}
				l.start(w, mode)
				time.Sleep(3 * time.Second)
				l.twice()
				l.carries(path)
				l.shows("ready", path, "")
			})
		})
	}
}

func TestTheOutboxInHostMemoryStandsInForASharedGPUsWithoutAnAlert(t *testing.T) {
	for _, prefill := range []bool{true, false} {
		t.Run(fmt.Sprint("prefill ", prefill), func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				l := newShared(w)
				var tries atomic.Int32
				var isMended, hostFails atomic.Bool
				w.GPU(prefill).Driver = func(m engine.Map) error {
					if !m.Host {
						tries.Add(1)
					}
					if m.Host && hostFails.Load() || !m.Host && !isMended.Load() {
						return errors.New("error 2")
					}
					return nil
				}
				hostFails.Store(true)
				l.start(w, harness.Ring).twice()
				l.settle()
				l.takes("error 2")
				l.unlinked("ready", "ring", "error 2")

				hostFails.Store(false)
				time.Sleep(time.Hour)
				if got := tries.Load(); got != 1 {
					t.Errorf("got %d tries on the GPU, want no second without a write: the engine may have lent its memory", got)
				}
				l.twice()
				l.settle()
				l.takes("")
				l.unlinked("ready", "ring", "error 2")

				isMended.Store(true)
				time.Sleep(time.Hour)
				l.twice()
				l.carries("peer")
				l.unlinked("ready", "peer", "")
			})
		})
	}
}
