package verbs

import (
	"bytes"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// If a destroy hangs, Fenced still comes and lists the open grant. The memory stays registered,
// and the grant closes when the destroy ends.
func TestHungDestroyKeepsGrantsOpen(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1, func(c *Config) { c.DestroyTimeout = 50 * time.Millisecond })
	w.A.MustLand(w.number, w.all(8)...)
	held := make(chan struct{})
	for _, q := range f.queuesOf("b0") {
		f.mu.Lock()
		q.hold = held
		f.mu.Unlock()
	}
	w.b.Fence(w.B.Session(w.number))
	w.B.Await("a fence with an open grant", func(evs []rdma.Event) bool {
		for _, ev := range evs {
			if x, ok := ev.(rdma.Fenced); ok && len(x.Open) == 1 && x.Open[0].Grant == w.grant {
				return true
			}
		}
		return false
	})
	if err := w.b.Deregister(w.to.Region); !errors.Is(err, rdma.ErrBusy) {
		t.Errorf("deregister returned %v, want ErrBusy", err)
	}
	w.b.Revoke(w.grant)
	w.B.Await("revoked, open", func(evs []rdma.Event) bool { return revoked(evs, w.grant, false) == 1 })
	if n := revoked(w.B.Seen(), w.grant, true); n != 0 {
		t.Error("the grant was closed while the device holds the queue pair")
	}
	close(held)
	w.B.Await("closed", func(evs []rdma.Event) bool { return revoked(evs, w.grant, true) == 1 })
	if err := w.b.Deregister(w.to.Region); err != nil {
		t.Error(err)
	}
	w.Close()
}

func revoked(evs []rdma.Event, g rdma.GrantID, closed bool) (n int) {
	for _, ev := range evs {
		if ev == (rdma.Revoked{Grant: g, Closed: closed}) {
			n++
		}
	}
	return n
}

// If a destroy hangs at the sender, only the sources that the device may still read stay in
// use.
func TestHungDestroyKeepsSourcesInUse(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1, func(c *Config) { c.DestroyTimeout = 50 * time.Millisecond; c.QueuePairs = 1 })
	held := make(chan struct{})
	q := f.queuesOf("a0")[0]
	f.mu.Lock()
	q.hold, q.mute = held, true
	proofs := q.posted
	f.mu.Unlock()
	ws := w.all(8)
	if err := w.a.Post(w.A.Session(w.number), ws); err != nil {
		t.Fatal(err)
	}
	eventually(t, "something is posted", func() bool { f.mu.Lock(); defer f.mu.Unlock(); return q.posted > proofs })
	w.A.Fence(w.number)
	if err := w.a.Deregister(w.from.Region); !errors.Is(err, rdma.ErrBusy) {
		t.Errorf("deregister returned %v, want ErrBusy", err)
	}
	close(held)
	for id, c := range w.A.AwaitWrites(ws) {
		if c.Outcome == rdma.Landed || c.Outcome == rdma.Refused {
			t.Errorf("write %d is %s", id, c.Outcome)
		}
	}
	eventually(t, "the source is free", func() bool { return w.a.Deregister(w.from.Region) == nil })
	w.B.Fence(w.number)
	w.B.Revoke(w.grant)
	w.Close()
}

// A hang in creating a queue pair ends that session, but blocks neither the fence nor other
// sessions.
func TestHungQueuePairCreationDoesNotBlockTheFence(t *testing.T) {
	f := newSoft()
	held := make(chan struct{})
	var hang atomic.Bool
	f.refuse = func(queueSize) error {
		if hang.Load() {
			<-held
		}
		return nil
	}
	short := func(c *Config) { c.DestroyTimeout, c.HandshakeTimeout = 50*time.Millisecond, 100*time.Millisecond }
	a, b := softNode(t, f, "a", 1, short), softNode(t, f, "b", 1, short)
	w := rdmatest.NewWorld(t, a, b)
	hang.Store(true)
	for _, x := range [][2]*rdmatest.Node{{w.A, w.B}, {w.B, w.A}} {
		if err := x[0].Connect(1, x[1]); err != nil {
			t.Fatal(err)
		}
	}
	sw := softPair{World: w, t: t, number: 1}
	sw.disconnected(w.A)
	sw.disconnected(w.B)
	w.A.Fence(1)
	w.B.Fence(1)
	hang.Store(false)
	close(held)
	eventually(t, "nothing hangs", func() bool { a.mu.Lock(); defer a.mu.Unlock(); return len(a.hung) == 0 })
	for _, x := range [][2]*rdmatest.Node{{w.A, w.B}, {w.B, w.A}} {
		if err := x[0].Connect(2, x[1]); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range []*rdmatest.Node{w.A, w.B} {
		n.Await("connected", func(evs []rdma.Event) bool {
			for _, ev := range evs {
				if ev == (rdma.Connected{Session: n.Session(2)}) {
					return true
				}
			}
			return false
		})
	}
	w.Close()
}

// Records that are still registered stay mapped, so a late write cannot corrupt other memory.
// Close reports that the queue pair is not destroyed.
func TestRecordsStayMappedUntilTheQueuePairIsDestroyed(t *testing.T) {
	for name, c := range map[string]struct{ block, release func(q *softQueue) }{
		"destroy hangs":                         {func(q *softQueue) { q.hold = make(chan struct{}) }, func(q *softQueue) { close(q.hold) }},
		"destroy fails":                         {func(q *softQueue) { q.destroyFailures = 1 << 30 }, func(q *softQueue) { q.destroyFailures = 0 }},
		"destroying the completion queue fails": {func(q *softQueue) { q.halfway = 1 << 30 }, func(q *softQueue) { q.halfway = 0 }},
	} {
		t.Run(name, func(t *testing.T) {
			f := newSoft()
			w := newSoftPair(t, f, 1, 1, func(c *Config) { c.DestroyTimeout = 50 * time.Millisecond; c.QueuePairs = 1 })
			w.A.MustLand(w.number, w.all(8)...)
			q := f.queuesOf("b0")[0]
			f.mu.Lock()
			c.block(q)
			f.mu.Unlock()
			w.b.mu.Lock()
			st := w.b.core.Sessions["a"].stripes[0]
			w.b.mu.Unlock()
			if err := w.b.Close(); err == nil || !strings.Contains(err.Error(), "have not destroyed the queue pairs of 1 peers") {
				t.Errorf("close returned %v", err)
			}
			st.records.Bytes()[0]++ // would crash if unmapped
			f.mu.Lock()
			if st.card.nic.(*softNIC).memory[st.registered.(*softMemory).key] == nil {
				t.Error("the records are not registered any more")
			}
			c.release(q)
			f.mu.Unlock()
			<-st.ended
			if err := w.a.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}

// A fence does not wait for a peer that accepts the connection but never answers.
func TestAFenceDoesNotWaitForTheDial(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var socks sync.WaitGroup
	taken := make(chan net.Conn, 8)
	socks.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				close(taken)
				return
			}
			taken <- c
		}
	})
	f := newSoft()
	long := func(c *Config) { c.HandshakeTimeout, c.DialTimeout = time.Hour, time.Hour }
	a, b := softNode(t, f, "a", 1, long), softNode(t, f, "b", 1, long)
	w := rdmatest.NewWorld(t, a, b)
	e, err := readEndpoint(b.Endpoint())
	if err != nil {
		t.Fatal(err)
	}
	e.Address = l.Addr().String()
	endpoint, err := proto.Marshal(e)
	if err != nil {
		t.Fatal(err)
	}
	s := w.A.Session(1)
	if err := a.Connect(rdma.Connection{Session: s, Self: "a", Dial: true, Endpoint: endpoint}); err != nil {
		t.Fatal(err)
	}
	c := <-taken // the hello is never answered
	w.A.Fence(1)
	_ = c.Close()
	_ = l.Close()
	socks.Wait()
	w.Close()
}

// Device memory is registered through its file and addressed by its device addresses.
func TestWritesLandInDeviceMemory(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1)
	backing, err := rdma.NewMemory("gpu", softSize)
	if err != nil {
		t.Fatal(err)
	}
	defer backing.Close()
	const addr, offset = 0x7f42_0000_0000, 1 << 20
	d, err := rdma.NewDeviceMemory("gpu", rdma.DMABuf{File: backing.File(), Offset: offset, Addr: addr, Bytes: softSize - offset})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	r, err := w.b.Register(d)
	if err != nil {
		t.Fatal(err)
	}
	g := w.Grant(w.B, rdma.Range{Region: r.Region, Bytes: r.Bytes, Count: [2]uint32{1, 1}, Runs: []rdma.Run{{Count: 1, Step: 1}}})
	c := rdmatest.Contiguous(w.from, 0, w.to, 0, r.Bytes)
	c.Target.Region = r.Region
	w.A.MustLand(w.number, w.Write(1, g, c))
	if !bytes.Equal(backing.Bytes()[offset:], w.from.Memory.Bytes()[:softSize-offset]) {
		t.Error("the bytes of the device differ")
	}
	w.B.Revoke(g)
	w.B.Revoke(w.grant)
	w.Close()
}

// A registration that one device refuses leaves nothing behind with the others.
func TestRegistrationRefusedByOneDeviceLeaksNothing(t *testing.T) {
	f := newSoft()
	var left atomic.Int32
	f.deny = func(w window, x access) error {
		if left.Add(-1) == 0 {
			return &MemoryError{Device: "a1", Bytes: w.bytes, Limit: 1 << 20, Err: syscall.ENOMEM}
		}
		return nil
	}
	p := softNode(t, f, "a", 2, func(c *Config) { c.RegionBytes = 1 << 20 })
	m, err := rdma.NewMemory("pool", softSize)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	for n := int32(1); n <= 16; n++ {
		left.Store(n)
		_, err := p.Register(m)
		var failed *MemoryError
		if !errors.As(err, &failed) || failed.Bytes != softSize ||
			!strings.Contains(err.Error(), "locked, once for each of 2 ports, 16777216 bytes, and this process may lock 1048576 bytes in all") {
			t.Errorf("refused at %d: got %v", n, err)
		}
		f.mu.Lock()
		for _, nic := range f.nics {
			if len(nic.memory) > 0 {
				t.Errorf("refused at %d: %s has %d registrations left", n, nic.name, len(nic.memory))
			}
		}
		f.mu.Unlock()
	}
	left.Store(0)
	if _, err := p.Register(m); err != nil {
		t.Error(err)
	}
	if err := p.Close(); err != nil {
		t.Error(err)
	}
}

// Incompatible ports give an error that explains why.
func TestConnectExplainsIncompatibleRails(t *testing.T) {
	f := newSoft()
	a := softNode(t, f, "a", 1)
	x := newTree(t)
	x.device("b0", "mlx5_core", "pci0000:01/0000:01:00.0", 0)
	x.port("b0", 1, "4: ACTIVE", "InfiniBand", "400 Gb/sec (4X NDR)", "IB/RoCE v1|fe80::1")
	b, err := Listen(Config{Bind: "127.0.0.1:0", Sysfs: x.root, fabric: f})
	if err != nil {
		t.Fatal(err)
	}
	w := rdmatest.NewWorld(t, a, b)
	err = w.A.Connect(1, w.B)
	if err == nil || !strings.Contains(err.Error(), "a0:1 and b0:1: one is InfiniBand, the other Ethernet") {
		t.Errorf("connect returned %v", err)
	}
	w.Close()
}
