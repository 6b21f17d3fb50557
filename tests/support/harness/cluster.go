// Package harness provides fixtures for tests of whole nodes: a cluster in virtual time, engines whose
// memory holds a verifiable pattern, and helpers that run rooms between them.
package harness

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"kvferry/actors"
	"kvferry/cmd/lab/named"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/device"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/fabric"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// Test runs f in virtual time, with a cluster that is closed afterwards.
func Test(t *testing.T, f func(t *testing.T, w *Cluster)) {
	t.Helper()
	extent.Few(t)
	synctest.Test(t, func(t *testing.T) {
		w := NewCluster(t)
		f(t, w)
		w.Close()
	})
}

// Cluster runs whole nodes in one process and in virtual time. Actors, gossip and protocol are real; the
// network is in memory. Test creates one.
type Cluster struct {
	T     *testing.T
	Net   *fabric.Net
	Data  *mem.Network
	Nodes map[string]*Member // by host
	Log   *zap.Logger

	// Fate chooses the outcome of each write. If it is nil, every write lands. Set it before starting
	// the first node.
	Fate func(from, to string, w *rdma.Write) mem.Fate

	// Config changes the config of each node that is started; nil changes nothing.
	Config func(host string, c *node.Config)

	Mode   Mode                // of each engine that is attached; Pooled by default
	Limits actors.EngineLimits // applied to each engine that is attached

	PeerTimeout time.Duration // of each node that is started; 0 means the default

	SlotBytes uint64 // of each ring that is attached; 0 means small slots
	Slots     uint64 // likewise; 0 means few

	// GPU, unless nil, returns the GPU of each engine with a ring that is attached.
	GPU func(prefill bool) *named.GPU

	// OnRing, unless nil, gets each ring before it is attached.
	OnRing func(kv.Rank, *rdma.Memory)

	fleet *fleet // nil outside TestLoss
}

// Member is one node of a cluster.
type Member struct {
	*node.Node
	Host   string
	Fabric *fabric.Node
	Down   bool
}

// NewCluster returns a cluster without nodes. It has to be called in virtual time.
func NewCluster(t *testing.T) *Cluster {
	w := &Cluster{
		T: t, Net: fabric.New(1), Nodes: map[string]*Member{},
		Log: zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel)),
	}
	data, err := mem.NewNetwork(mem.Config{Fate: func(from, to string, write *rdma.Write) mem.Fate {
		if w.Fate == nil {
			return mem.Fate{}
		}
		return w.Fate(from, to, write)
	}})
	if err != nil {
		t.Fatal(err)
	}
	w.Data = data
	return w
}

// Ctx returns a context that expires after d of virtual time.
func (w *Cluster) Ctx(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	w.T.Cleanup(cancel)
	return ctx
}

// Start starts a node on the host with the given IP address.
func (w *Cluster) Start(name, host string) *Member {
	w.T.Helper()
	system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
	attached := w.Net.Attach(system, host+":7947")
	c := node.Config{
		Name: name, Bind: host + ":7946", Join: w.seeds(), Log: w.Log, Timing: node.GossipTiming{PeerTimeout: w.PeerTimeout},
		Embed: node.Embed{
			System: system, PeerDown: attached.PeerDown,
			Providers: []rdma.Provider{device.Reach(w.Data.Provider(host))},
			Gossip:    w.Net.Transport(host, 7946),
		},
	}
	if w.Mode == Direct { // most tests have short pieces
		c.Paths = []string{"direct"}
	}
	if w.ByAddress() {
		c.ContactNetworks = []string{"10.0.0.0/24"}
	}
	if w.Config != nil {
		w.Config(host, &c)
	}
	n, err := node.Start(w.Ctx(10*time.Second), c)
	if err != nil {
		w.T.Fatalf("start %s: %v", name, err)
	}
	for other := range w.Nodes { // undo the cuts of an earlier crash at this address
		if other != host {
			w.Data.Heal(host, other)
		}
	}
	m := &Member{Node: n, Host: host, Fabric: attached}
	w.Nodes[host] = m
	return m
}

func (w *Cluster) seeds() []string {
	var all []string
	for i := range 8 {
		all = append(all, fmt.Sprintf("10.0.0.%d:7946", i+1))
	}
	return all
}

// Crash simulates the death of a node's process: its connections break, and its host refuses new ones.
func (w *Cluster) Crash(m *Member) {
	m.Down = true
	w.Net.Kill(m.Host)
	for host := range w.Nodes {
		if host != m.Host {
			w.Data.Cut(m.Host, host)
		}
	}
	go m.Close(w.Ctx(time.Millisecond)) // only ends its goroutines; peers cannot notice
}

// Close closes every running node and waits for the remaining timers.
func (w *Cluster) Close() {
	for _, m := range w.Nodes {
		if !m.Down {
			if err := m.Close(w.Ctx(30 * time.Second)); err != nil {
				w.T.Errorf("close %s: %v", m.Self(), err)
			}
		}
	}
	time.Sleep(40 * time.Second) // virtual: probes, throttles and tombstones end
	// A slow engine has gone on with its orders. Only this tells the race detector that it has ended before its memory is freed.
	synctest.Wait()
}

// Attach attaches one rank of an instance to a node, with memory of its own.
func (w *Cluster) Attach(m *Member, instance string, l *kv.Instance, rank kv.Rank, prefill bool) *Engine {
	w.T.Helper()
	e := &Engine{T: w.T, Layout: l, Rank: rank, IsPrefill: prefill}
	for i := range l.Engines {
		if l.Engines[i].Rank == rank {
			e.KV = &l.Engines[i]
		}
	}
	for i, n := range e.KV.RegionBytes {
		e.Memory = append(e.Memory, w.memory(fmt.Sprintf("%s-%d", instance, i), n))
	}
	c := node.EngineConfig{Instance: instance, Rank: rank, Layout: l, Memory: e.Memory, Limits: w.Limits}
	var err error
	switch ctx := w.Ctx(10 * time.Second); {
	case w.Mode == Named, w.Mode == Ring, w.Mode == Direct:
		role := messages.Role_ROLE_DECODE
		if prefill {
			role = messages.Role_ROLE_PREFILL
		}
		var ring named.Ring
		if w.Mode != Named {
			ring.SlotBytes = cmp.Or(w.SlotBytes, ringSlotBytes)
			ring.Memory = w.memory(instance+"-ring", cmp.Or(w.Slots, ringSlots)*ring.SlotBytes)
		}
		if w.Mode != Named && w.OnRing != nil {
			w.OnRing(rank, ring.Memory)
		}
		if w.Mode != Named && w.GPU != nil {
			ring.GPU = w.GPU(prefill)
		}
		if w.Mode == Direct {
			ring.Probe = w.memory(instance+"-probe", cmp.Or(w.Slots, ringSlots)*probeBytes)
		}
		if w.ByAddress() && prefill {
			c.OwnPages = &node.OwnPages{Addresses: []string{addressOf(instance)}}
		}
		e.named, err = named.Attach(ctx, m.Node, role, c, ring)
		e.attached = e.named
	case prefill:
		e.Prefill, err = m.AttachPrefill(ctx, c)
		e.attached = e.Prefill
	default:
		e.Decode, err = m.AttachDecode(ctx, c)
		e.attached = e.Decode
	}
	if err != nil {
		w.T.Fatalf("attach %s %s: %v", instance, rank, err)
	}
	if w.fleet != nil {
		w.joinFleet(m, instance, e)
	}
	return e
}

// memory returns memory that lasts until the test ends.
func (w *Cluster) memory(name string, bytes uint64) *rdma.Memory {
	m, err := rdma.NewMemory(name, bytes)
	if err != nil {
		w.T.Fatal(err)
	}
	w.T.Cleanup(func() { m.Close() })
	return m
}

// AttachInstance attaches the ranks of an instance to the given nodes, round-robin.
func (w *Cluster) AttachInstance(instance string, l *kv.Instance, prefill bool, on ...*Member) (engines []*Engine) {
	w.T.Helper()
	for n := range l.Engines {
		engines = append(engines, w.Attach(on[n%len(on)], instance, l, l.Engines[n].Rank, prefill))
	}
	return engines
}

// Deliver hands an engine a room message as if another node had sent it. A nil room stands for a message
// with an unknown body.
func (w *Cluster) Deliver(to, from *Member, engine *Engine, room *messages.Room) {
	if room == nil {
		room = &messages.Room{Room: 1}
	}
	room.To = engine.ID().Ref()
	to.Fabric.System().Root.Send(actor.NewPID(to.Fabric.Address(), "kvferry/engines"), &actors.FromPeer{Node: from.Self(), Body: room})
}

// Rooms returns the number of room actors on a node.
func (m *Member) Rooms() (n int) {
	for _, bucket := range m.Fabric.System().ProcessRegistry.LocalPIDs.LocalPIDs {
		bucket.IterCb(func(id string, _ any) {
			if strings.Contains(id, "/room-") {
				n++
			}
		})
	}
	return n
}

// AttachAll attaches the ranks of an instance, each to a node of its own.
func (w *Cluster) AttachAll(instance string, l *kv.Instance, host int, prefill bool) (engines []*Engine, on []*Member) {
	w.T.Helper()
	for n := range l.Engines {
		m := w.Start(fmt.Sprintf("%s-%d", instance, n), fmt.Sprintf("10.0.0.%d", host+n))
		on = append(on, m)
		engines = append(engines, w.Attach(m, instance, l, l.Engines[n].Rank, prefill))
	}
	return engines, on
}
