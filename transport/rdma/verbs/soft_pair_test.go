package verbs

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// softPair is two connected nodes, with all of b's memory granted to a.
type softPair struct {
	*rdmatest.World
	t        *testing.T
	f        *soft
	a, b     *Provider
	number   uint64
	from, to rdmatest.Region
	grant    rdma.GrantID
}

const softSize = 8 << 20

func newSoftPair(t *testing.T, f *soft, devicesA, devicesB int, change ...func(c *Config)) *softPair {
	t.Helper()
	change = append([]func(c *Config){func(c *Config) { c.ChunkBytes, c.drain, c.patience = 256<<10, 200*time.Millisecond, 2*time.Second }}, change...)
	w := &softPair{t: t, f: f, a: softNode(t, f, "a", devicesA, change...), b: softNode(t, f, "b", devicesB, change...)}
	w.World = rdmatest.NewWorld(t, w.a, w.b)
	w.number = w.Connect()
	w.connected()
	w.from, w.to = w.Register(w.A, softSize), w.Register(w.B, softSize)
	rdmatest.Randomize(w.from, 7)
	w.grant = w.Grant(w.B, rdmatest.Whole(w.to))
	return w
}

// inVirtualTime runs a subtest whose providers meet by overPipes.
func inVirtualTime(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// overPipes returns a change that puts providers on one network in memory.
func overPipes() func(*Config) {
	network, hosts := &pipes{}, 0
	return func(c *Config) {
		hosts++
		c.Bind, c.network = fmt.Sprintf("10.0.0.%d:7949", hosts), hostPipes{network, &Host{}}
	}
}

// connected waits until each stripe that the dialer wants is proven at both ends. A session is up before that.
func (w *softPair) connected() {
	w.t.Helper()
	eventually(w.t, "all stripes are proven", func() bool {
		for _, p := range []*Provider{w.a, w.b} {
			p.mu.Lock()
			busy := false
			for _, s := range p.core.Sessions {
				busy = busy || s.pending > 0 || slices.ContainsFunc(s.stripes, func(st *stripe) bool { return !st.live })
			}
			if p.mu.Unlock(); busy {
				return false
			}
		}
		return live(w.a, "b") == live(w.b, "a")
	})
}

// all returns n writes that together copy the whole region.
func (w *softPair) all(n uint64) (ws []*rdma.Write) {
	for i := range n {
		at := i * (softSize / n)
		ws = append(ws, w.Write(rdma.Tag(i%3), w.grant, rdmatest.Contiguous(w.from, at, w.to, at, softSize/n)))
	}
	return ws
}

// same checks that the target memory equals the source.
func (w *softPair) same() {
	w.t.Helper()
	if !bytes.Equal(w.from.Memory.Bytes(), w.to.Memory.Bytes()) {
		w.t.Error("the bytes differ")
	}
}

// queuesOf returns the queue pairs of a device.
func (f *soft) queuesOf(device string) (qs []*softQueue) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, q := range f.queues {
		if q.nic.name == device {
			qs = append(qs, q)
		}
	}
	return qs
}

func (f *soft) send(device string, ev deviceEvent) {
	f.mu.Lock()
	n := f.nics[device]
	f.mu.Unlock()
	n.events <- ev
}

// live counts the live stripes to a peer.
func live(p *Provider, peer string) (n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, st := range p.core.Sessions[peer].stripes {
		if st.live {
			n++
		}
	}
	return n
}

// joins reports whether a live stripe joins a card to one of a peer's rails.
func joins(p *Provider, peer string, card, rail int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.core.Sessions[peer].stripes, func(st *stripe) bool { return st.live && st.card.index == card && st.rail == rail })
}

// idleRails returns the ports of both sides that do not work with a peer.
func idleRails(p *Provider, peer string) []Rail {
	r := p.Rails()[peer]
	return slices.DeleteFunc(slices.Concat(r.Local, r.Remote), func(x Rail) bool { return x.Works })
}

// eventually polls a condition that no event reports.
func eventually(t *testing.T, what string, is func() bool) {
	t.Helper()
	for until := time.Now().Add(30 * time.Second); !is(); time.Sleep(time.Millisecond) {
		if time.Now().After(until) {
			t.Fatalf("not within 30 s: %s", what)
		}
	}
}

func (w *softPair) disconnected(n *rdmatest.Node) error {
	w.t.Helper()
	var why error
	n.Await("disconnected", func(evs []rdma.Event) bool {
		for _, ev := range evs {
			if d, ok := ev.(rdma.Disconnected); ok && d.Session == n.Session(w.number) {
				why = d.Err
			}
		}
		return why != nil
	})
	return why
}
