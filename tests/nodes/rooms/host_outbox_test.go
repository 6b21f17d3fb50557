package rooms

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/cmd/lab/named"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/pairing/paths"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// local is a pair of one host, whose engines can have outboxes in host memory. Its GPUs have a link, which is off by default.
type local struct {
	*linked
	host    oneHost
	read    atomic.Uint64 // bytes that decode has scattered from outboxes
	damages atomic.Bool   // the next of those copies
}

func newLocal(w *harness.Cluster) *local {
	l := &local{linked: newLinked(w, "")}
	l.prefill.HostOutbox, l.decode.HostOutbox = true, true
	l.decode.Copying = func(slot []byte) {
		l.read.Add(uint64(len(slot)))
		if l.damages.Swap(false) {
			slot[3] ^= 16
		}
	}
	return l
}

func (l *local) start(w *harness.Cluster, mode harness.Mode) *local {
	l.gpus = l.host.start(w, "", mode, mode)
	l.Wait()
	return l
}

// settle runs the rooms during which prefill makes an outbox, and decode maps it.
func (l *local) settle() {
	l.t.Helper()
	for range 2 {
		l.carries("ring")
		time.Sleep(time.Second)
	}
}

// takes requires that a room counts for the ring, and that both nodes show why they copy. Without a reason, decode must read an outbox.
func (l *local) takes(copied string) {
	l.t.Helper()
	before := l.read.Load()
	l.carries("ring")
	if read := l.read.Load() - before; (read > 0) != (copied == "") {
		l.t.Errorf("decode has read %d bytes of an outbox, want some only if %q is empty", read, copied)
	}
	l.shown(copied)
}

func (l *local) shown(copied string) {
	l.t.Helper()
	l.uses("shm", "ready", "ring", "")
	for _, n := range l.Nodes {
		s, _ := n.Status(l.Cluster.Ctx(time.Second))
		if got := s.Pairs[0].Paths[0]; got.HostOutbox != (copied == "") || !strings.Contains(got.Copied, copied) || got.FellBack {
			l.t.Errorf("%s: got %+v, want the reason %q for a copy, and no fall-back", n.Self(), got, copied)
		}
	}
}

func TestOnOneHostDecodeReadsAnOutboxInHostMemory(t *testing.T) {
	for _, verify := range []string{"auto", "off"} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			l := newLocal(w)
			l.host.each = func(_ string, c *node.Config) { c.Verify = verify }
			l.start(w, harness.Ring).holds(0, 0)
			l.settle()
			l.takes("")
			l.AtRest() // the link goes idle
			l.takes("")
			l.holds(1, 1)
			if verify == "auto" {
				l.unlinked("ready", "ring", "NVLink or xGMI, which is off: set KVFERRY_PATHS=default,peer on both servers")
				l.counts("ring", "equal", 4)
			}
		})
	}
}

func TestAnOutboxInHostMemoryReplacesNoOtherPath(t *testing.T) {
	for name, c := range map[string]struct {
		mode     harness.Mode
		config   func(*node.Config)
		path     string
		outboxes int
	}{
		"direct":  {harness.Direct, func(*node.Config) {}, "direct", 0},
		"mapped":  {harness.Named, func(*node.Config) {}, "mapped", 0},
		"tcp":     {harness.Ring, func(c *node.Config) { c.Embed.Providers = c.Embed.Providers[2:] }, "ring", 0},
		"NVLink":  {harness.Ring, func(c *node.Config) { c.Paths = []string{"ring", "peer"} }, "peer", 1},
		"no ring": {harness.Ring, func(c *node.Config) { c.Paths = []string{"peer"} }, "peer", 1},
	} {
		t.Run(name, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				l := newLocal(w)
				l.host.each = func(_ string, config *node.Config) { c.config(config) }
				l.start(w, c.mode)
				time.Sleep(3 * time.Second)
				l.warm()
				l.warm()
				l.shows("ready", c.path, "")
				for _, n := range l.Nodes {
					if s, _ := n.Status(w.Ctx(time.Second)); s.Pairs[0].Paths[0].HostOutbox || s.Pairs[0].Paths[0].Copied != "" {
						t.Errorf("%s: got %+v, want no word of the ring's copy", n.Self(), s.Pairs[0].Paths)
					}
				}
				if made := int(l.made.Load()); made != c.outboxes {
					t.Errorf("prefill has made %d outboxes, want %d", made, c.outboxes)
				}
			})
		})
	}
}

func TestAPairKeepsTheCopyIfASideCannotHaveAnOutboxInHostMemory(t *testing.T) {
	for _, side := range []string{"prefill", "decode"} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			l := newLocal(w)
			w.GPU(side == "prefill").HostOutbox = false
			l.start(w, harness.Ring).settle()
			l.takes(side + " has KVFERRY_HOST_OUTBOX=0")
			l.holds(0, 0)
		})
	}
}

func TestAPartnerWithoutALinkKeepsTheOutboxInHostMemory(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		l := newLocal(w)
		l.decode.Links = nil
		l.host.each = func(_ string, c *node.Config) { c.Paths = []string{"ring", "peer"} }
		l.start(w, harness.Ring).settle()
		l.takes("")
		l.holds(2, 1)
	})
}

func TestADriverThatDoesNotPinLeavesThePairOnTheCopyForAPause(t *testing.T) {
	for _, c := range []struct {
		prefill, hangs bool
		why            string
	}{
		{true, false, "prefill's engine could not make an outbox: error 801"},
		{true, true, "prefill's engine has not made an outbox within 10s"},
		{false, false, "decode's engine could not use the outbox: error 801"},
		{false, true, "decode's engine could not use the outbox: its driver has not answered within 10s"},
	} {
		t.Run(fmt.Sprintf("prefill %v, hangs %v", c.prefill, c.hangs), func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				l, driver := newLocal(w), faultyDriver{c.hangs, make(chan struct{})}
				w.GPU(c.prefill).Driver = driver.call
				l.start(w, harness.Ring).settle()
				if c.hangs {
					time.Sleep(10 * time.Second)
				}
				l.takes(c.why + "; it is tried again after 10s")
				if !c.hangs {
					time.Sleep(time.Hour)
					l.shown(c.why)
				}
				close(driver.mended)
				time.Sleep(10 * time.Second)
				l.settle()
				l.takes("")
				l.holds(1, 1)
				l.AtRest()
			})
		})
	}
}

func TestPrefillMakesNoOutboxInHostMemoryAfterItsPartnerHasGone(t *testing.T) {
	for _, refuses := range []bool{false, true} {
		harness.Test(t, func(t *testing.T, w *harness.Cluster) {
			l, frozen, resumed := newLocal(w), make(chan struct{}), make(chan struct{})
			l.prefill.Driver = func(engine.Map) error {
				l.made.Add(1)
				return map[bool]error{true: errors.New("error 801")}[refuses]
			}
			l.decode.Copying = func([]byte) {
				if l.damages.Swap(false) {
					close(frozen)
					<-resumed
				}
			}
			l.start(w, harness.Ring).settle()
			if !refuses { // decode dies with an outbox slot
				l.damages.Store(true)
				go l.SendTo(l.ask())
				<-frozen
			}
			w.Crash(l.Nodes[1])
			time.Sleep(time.Hour)
			close(resumed)
			if made, held := l.made.Load(), l.Prefill[0].Outboxes(); made != 1 || held != 0 {
				t.Errorf("prefill has been told to make %d outboxes and holds %d, want 1 and 0", made, held)
			}
		})
	}
}

func TestAChangedCachePausesTheOutboxInHostMemory(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		l := newLocal(w).start(w, harness.Ring)
		l.settle()
		l.damages.Store(true)
		if _, received := l.Carry(l.ask(), true); !errors.Is(received.Err(), node.ErrCorrupt) {
			t.Errorf("got %v, want a corrupt room", received.Err())
		}
		l.counts("ring", "different", 1)
		l.takes("a cache arrived changed; it is tried again after 10s")
		time.Sleep(10 * time.Second)
		l.takes("")
		l.AtRest()
	})
}

// attachDecode adds a decode server whose node has one provider.
func (l *local) attachDecode(w *harness.Cluster, name, host, provider string, gpu named.GPU) *harness.Pair {
	w.Config = func(host string, c *node.Config) {
		c.Embed.Providers = []rdma.Provider{renamed{w.Data.Provider(host + "-" + provider), provider}}
	}
	w.GPU = func(bool) *named.GPU { return &gpu }
	n := w.Start(name, host)
	return &harness.Pair{Cluster: w, Nodes: []*harness.Member{n}, Prefill: l.Prefill, Decode: w.Attach(n, name, l.Decode.Layout, kv.Rank{}, false)}
}

func TestOnlyTheLocalPartnerOfAPrefillServerMapsItsOutbox(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		l := newLocal(w).start(w, harness.Ring)
		remote := l.attachDecode(w, "remote", "10.0.0.3", "tcp", named.GPU{HostOutbox: true, Driver: func(engine.Map) error {
			t.Error("the remote partner maps an outbox")
			return nil
		}})
		remote.Complete(remote.Carry(l.ask(), true))
		l.holds(0, 0)
		l.settle()
		remote.Complete(remote.Carry(l.ask(), true))
		l.takes("")
		l.holds(1, 1)
	})
}

func TestAFrozenOrKilledDecodeServerHoldsUpNoOtherOfItsHost(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		l := newLocal(w).start(w, harness.Ring)
		l.settle()
		var freezes atomic.Bool
		frozen, resumed := make(chan struct{}), make(chan struct{})
		other := l.attachDecode(w, "other", "10.0.0.3", paths.SameHost, named.GPU{HostOutbox: true, Copying: func(slot []byte) {
			if before := string(slot); freezes.Swap(false) {
				close(frozen)
				if <-resumed; string(slot) != before {
					t.Error("an outbox slot has changed under its open order")
				}
			}
		}})
		other.Complete(other.Carry(l.ask(), true))
		freezes.Store(true)
		go other.SendTo(l.ask())
		<-frozen
		began := time.Now()
		for range 4 {
			l.warm()
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("four rooms beside a frozen server have taken %v", took)
		}
		w.Crash(other.Nodes[0])
		time.Sleep(10 * time.Second)
		l.settle()
		l.takes("")
		close(resumed)
		l.holds(1, 1)
		l.AtRest()
	})
}
