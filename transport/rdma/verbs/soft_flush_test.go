package verbs

import (
	"bytes"
	"encoding/binary"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// unreadable makes a number of loopback reads fail.
func unreadable(f *soft, reads *atomic.Int64) {
	f.retry = time.Millisecond
	f.injected = func(from *softQueue) injected {
		if from.link.Loop && reads.Add(-1) >= 0 {
			return noAnswer
		}
		return arrives
	}
}

// Register rejects memory that a card cannot read back, and leaks nothing.
func TestMemoryThatCannotBeReadBackIsRefused(t *testing.T) {
	f := newSoft()
	var reads atomic.Int64
	unreadable(f, &reads)
	p := softNode(t, f, "a", 2)
	m, err := rdma.NewMemory("gpu", softSize)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	reads.Store(1 << 40)
	if _, err := (gpus{p}).Register(m); err == nil || !strings.Contains(err.Error(), "a0:1 cannot read device memory back") {
		t.Errorf("got error %v", err)
	}
	f.mu.Lock()
	for _, n := range f.nics {
		if len(n.memory) > 0 {
			t.Errorf("%s has %d registrations left", n.name, len(n.memory))
		}
	}
	if len(f.queues) > 0 {
		t.Errorf("%d queue pairs are left", len(f.queues))
	}
	f.mu.Unlock()
	reads.Store(0)
	if _, err := (gpus{p}).Register(m); err != nil {
		t.Error(err)
	}
	if err := p.Close(); err != nil {
		t.Error(err)
	}
}

// gpuPair returns a pair in which b has granted device memory.
func gpuPair(t *testing.T, f *soft) *softPair {
	f.visibleAfter = 100 * time.Millisecond
	w := newSoftPair(t, f, 2, 2)
	w.toDevice()
	return w
}

// toDevice replaces b's memory by device memory, and grants it.
func (w *softPair) toDevice() {
	w.t.Helper()
	d, err := gpus{w.b}.Register(w.to.Memory)
	if err != nil {
		w.t.Fatal(err)
	}
	w.B.Revoke(w.grant)
	w.to = rdmatest.Region{Memory: w.to.Memory, Descriptor: d}
	w.grant = w.Grant(w.B, rdmatest.Whole(w.to))
}

// A failed loop is replaced transparently.
func TestFailedLoopbackIsReplaced(t *testing.T) {
	f := newSoft()
	var reads atomic.Int64
	unreadable(f, &reads)
	w := gpuPair(t, f)
	for range 5 {
		reads.Store(1)
		w.A.MustArrive(w.number, w.all(4)...)
		w.same()
		w.to.Fill(0)
	}
	w.B.Revoke(w.grant)
	w.Close()
}

// An arrival that cannot be flushed is never reported. The session ends, and the next one
// repeats the write.
func TestArrivalsThatCannotBeReadBackAreNotReported(t *testing.T) {
	f := newSoft()
	var reads atomic.Int64
	unreadable(f, &reads)
	w := gpuPair(t, f)
	reads.Store(1 << 40)
	w.A.Post(w.number, w.all(4)...)
	t.Log(w.disconnected(w.A), w.disconnected(w.B))
	for _, ev := range w.B.Seen() {
		if a, ok := ev.(rdma.Arrived); ok {
			t.Errorf("got %+v although the read-back failed", a)
		}
	}
	w.A.Fence(w.number)
	w.B.Fence(w.number)
	reads.Store(0)
	w.number = w.Connect()
	w.connected()
	w.A.MustArrive(w.number, w.all(4)...)
	if !bytes.Equal(w.from.Memory.Bytes(), w.to.Memory.Bytes()) {
		t.Error("the bytes differ")
	}
	w.B.Revoke(w.grant)
	w.Close()
}

// A flush on a port that is down must not delay the peer. The session continues on the other
// port.
func TestFlushOnAFailedPortDoesNotEndTheSession(t *testing.T) {
	f := newSoft()
	f.visibleAfter = 20 * time.Millisecond
	w := newSoftPair(t, f, 2, 2, func(c *Config) { c.ChunkBytes, c.QueuePairs, c.GoneTimeout = 64<<10, 8, 700*time.Millisecond })
	w.toDevice()
	w.A.MustArrive(w.number, w.all(4)...)
	f.mu.Lock()
	f.retry = 300 * time.Millisecond
	f.lag = func() time.Duration { return 5 * time.Millisecond } // spreads the writes over all stripes
	f.cut[[2]string{"b1", "b1"}] = true
	f.mu.Unlock()
	f.sever("a1", "b1", true)
	w.to.Fill(0)
	ws := w.all(16)
	w.A.Post(w.number, ws...)
	f.send("b1", deviceEvent{kind: eventPortDown, port: 1, text: "port error"})
	for id, c := range w.A.AwaitWrites(ws) {
		if c.Outcome != rdma.Landed {
			t.Errorf("write %d is %s: %v", id, c.Outcome, c.Err)
		}
	}
	w.A.AwaitArrivals(w.number, w.grant)
	w.same()
	w.B.Revoke(w.grant)
	w.Close()
}

// A lost stripe may try to flush a region that has just been deregistered.
func TestDeregisteredMemoryIsNotReadBack(t *testing.T) {
	f := newSoft()
	p := softNode(t, f, "a", 1)
	m, err := rdma.NewMemory("gpu", softSize)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	d, err := gpus{p}.Register(m)
	if err != nil {
		t.Fatal(err)
	}
	p.mu.Lock()
	r := p.memory[d.Region]
	p.mu.Unlock()
	if err := p.Deregister(d.Region); err != nil {
		t.Fatal(err)
	}
	if err := p.cards[0].flush([]*region{r}); err != nil {
		t.Error(err)
	}
	if err := p.Close(); err != nil {
		t.Error(err)
	}
}

// settle flushes the device memory of every grant to the peer. A hung queue pair may outlive its
// session, and still write under a grant that now belongs to a later session.
func TestALostStripeSettlesForEveryGrantOfItsPeer(t *testing.T) {
	f := newSoft()
	w := gpuPair(t, f)
	w.A.MustArrive(w.number, w.all(4)...)
	w.b.mu.Lock()
	st, e := w.b.core.Sessions["a"].stripes[0], w.b.grants[w.grant]
	announced := e.announced
	e.announced = nil
	w.b.mu.Unlock()
	place := w.to.Memory.Bytes()[:1]
	f.mu.Lock()
	f.nics[st.card.device].unseen = []softWrite{{place, []byte{place[0] + 1}}}
	want := place[0] + 1
	f.mu.Unlock()
	st.settle()
	if place[0] != want {
		t.Error("the stripe's write is not visible after settle")
	}
	w.b.mu.Lock()
	e.announced = announced
	w.b.mu.Unlock()
	w.B.Revoke(w.grant)
	w.Close()
}

// Destroying a loop is retried while the device is busy.
func TestCloseRetriesDestroyingABusyLoopback(t *testing.T) {
	f := newSoft()
	p := softNode(t, f, "a", 1)
	m, err := rdma.NewMemory("gpu", softSize)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if _, err := (gpus{p}).Register(m); err != nil {
		t.Fatal(err)
	}
	for _, q := range f.queuesOf("a0") {
		f.mu.Lock()
		q.destroyFailures, q.halfway = 2, 1
		f.mu.Unlock()
	}
	if err := p.Close(); err != nil {
		t.Error(err)
	}
}

// A stripe reads records in order. If it counted an arrival after a skipped one, that arrival would get the
// skipped arrival's record.
func TestNoArrivalCountsAfterASkippedOneOnItsStripe(t *testing.T) {
	type arrival struct {
		failingReads int64
		record       uint64 // the number in the first record
	}
	for name, first := range map[string]arrival{"the flush fails": {1 << 40, 1}, "the record is late": {0, 0}} {
		t.Run(name, func(t *testing.T) {
			f := newSoft()
			var reads atomic.Int64
			unreadable(f, &reads)
			w := gpuPair(t, f)
			records, err := rdma.NewMemory("records", recordBytes)
			if err != nil {
				t.Fatal(err)
			}
			defer records.Close()
			w.b.mu.Lock()
			st := &stripe{session: w.b.core.Sessions["a"], card: w.b.cards[0], records: records, size: queueSize{Receives: 1}, ending: true}
			batch := []completion{{ID: receiveID, Status: statusSuccess, HasImm: true, Imm: w.b.grants[w.grant].immediate}}
			w.b.mu.Unlock()
			for _, a := range []arrival{first, {0, 1}} {
				reads.Store(a.failingReads)
				binary.LittleEndian.PutUint64(records.Bytes()[8:], a.record)
				_ = st.take(batch) // an ending stripe returns no error
			}
			if st.arrived != 0 || st.flushed != 2 {
				t.Errorf("got %d counted and %d skipped arrivals, want 0 and 2", st.arrived, st.flushed)
			}
			w.B.Revoke(w.grant)
			w.Close()
		})
	}
}

// An engine may export each tensor. One read flushes all that are known to lie on one device.
func TestAnArrivalCostsOneReadForEachDevice(t *testing.T) {
	f := newSoft()
	var left atomic.Int64 // counts down from 0, so no read fails
	unreadable(f, &left)
	w := newSoftPair(t, f, 2, 2)
	var ranges []rdma.Range
	for i, pci := range []string{"0000:01:00.0", "0000:01:00.0", "0000:02:00.0", "0000:01:00.0", "0000:02:00.0", "", ""} {
		at := uint64(i) << 20
		m, err := rdma.NewDeviceMemory("gpu", rdma.DMABuf{File: w.to.Memory.File(), Offset: at, Addr: 1<<44 + at, Bytes: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		m.SetNear(rdma.Near{PCI: pci})
		d, err := w.b.Register(m)
		if err != nil {
			t.Fatal(err)
		}
		ranges = append(ranges, rdma.Range{Region: d.Region, Bytes: d.Bytes, Count: [2]uint32{1, 1}, Runs: []rdma.Run{{Count: 1, Step: 1}}})
	}
	g, c := w.Grant(w.B, ranges...), rdmatest.Contiguous(w.from, 0, w.to, 0, 64)
	c.Target.Region = ranges[3].Region
	left.Store(0)
	w.A.MustArrive(w.number, w.Write(1, g, c))
	if got := -left.Load(); got != 4 {
		t.Errorf("got %d reads, want one for each of two devices, and for each of two regions whose device is unknown", got)
	}
	w.B.Revoke(g)
	w.B.Revoke(w.grant)
	w.Close()
}

// pausedQueue pauses its caller after a poll that finds nothing. The next poll finds request 1 complete.
type pausedQueue struct {
	queue
	paused bool
}

func (q *pausedQueue) poll(to []completion) ([]completion, error) {
	if q.paused {
		return append(to, completion{ID: 1, Status: statusSuccess}), nil
	}
	q.paused = true
	time.Sleep(2 * drainTimeout)
	return to, nil
}

func TestAPauseOfTheProcessFailsNoReadBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &card{provider: &Provider{config: Config{drain: drainTimeout}}}
		l := &loop{queue: &pausedQueue{}}
		if err := l.await(c, 1); err != nil {
			t.Error(err)
		}
	})
}
