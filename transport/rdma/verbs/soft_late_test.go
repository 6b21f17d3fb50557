package verbs

import (
	"bytes"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// lateWorld is a world with two stripes of which the first request that a sends is late:
// a is told that it did not land, and then it does, if b's queue pair is still there. b's
// device does not stop a queue pair before held is closed.
func latePair(t *testing.T) (w *softPair, placed *atomic.Int32, held chan struct{}) {
	f := newSoft()
	f.retry = 5 * time.Millisecond
	w = newSoftPair(t, f, 1, 1, func(c *Config) { c.ChunkBytes = softSize })
	held, placed = make(chan struct{}), &atomic.Int32{}
	for _, q := range f.queuesOf("b0") {
		f.mu.Lock()
		q.hold, q.failErr = held, &CallError{Call: "ibv_modify_qp to ERR", Device: "b0", Err: syscall.EIO}
		f.mu.Unlock()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	first := true
	f.injected = func(q *softQueue) injected {
		if q.nic.name != "a0" || !first {
			return arrives
		}
		first = false
		return isLate
	}
	f.late = func() time.Duration { return 60 * time.Millisecond }
	f.onPlace = func(s Status) {
		if s == statusSuccess {
			placed.Add(1)
		} else {
			t.Error(s)
		}
	}
	return w, placed, held
}

// stripeLost waits until a has lost a stripe, and not heard that b has destroyed its end.
func (w *softPair) stripeLost() {
	eventually(w.t, "a stripe is lost", func() bool {
		w.a.mu.Lock()
		defer w.a.mu.Unlock()
		return len(w.a.core.Sessions["b"].unconfirmed) > 0
	})
}

// What was unknown on a stripe is not sent again before the peer's end is destroyed, and
// a grant is not closed before: the late request finds its pages still granted.
func TestWhatIsLateFindsItsPagesGranted(t *testing.T) {
	t.Parallel()
	w, late, held := latePair(t)
	x := w.Write(1, w.grant, rdmatest.Contiguous(w.from, 0, w.to, 0, softSize))
	w.A.Post(w.number, x)
	w.stripeLost()
	w.b.Revoke(w.grant)
	eventually(t, "the late request has come", func() bool { return late.Load() > 0 })
	if n := revoked(w.B.Seen(), w.grant, true); n != 0 {
		t.Error("the grant was closed before the late request came")
	}
	w.a.mu.Lock()
	if got := w.from.Memory.Bytes(); w.a.core.Sessions["b"].live[1] == nil || !bytes.Equal(got, w.to.Memory.Bytes()) {
		t.Errorf("the write has ended (%v), or the late request did not land: this test tests nothing", w.a.core.Sessions["b"].live)
	}
	w.a.mu.Unlock()
	close(held)
	w.A.AwaitWrites([]*rdma.Write{x})
	w.B.Await("closed", func(evs []rdma.Event) bool { return revoked(evs, w.grant, true) == 1 })
	w.Close()
}

// A write that is quiesced while a part of it may still land is unknown, not "not posted",
// and keeps its grant open.
func TestWhatMayBeLateIsUnknown(t *testing.T) {
	t.Parallel()
	w, late, held := latePair(t)
	x := w.Write(1, w.grant, rdmatest.Contiguous(w.from, 0, w.to, 0, softSize))
	w.A.Post(w.number, x)
	w.stripeLost()
	w.a.Quiesce(1)
	if c := w.A.AwaitWrites([]*rdma.Write{x})[x.ID]; c.Outcome != rdma.Unknown {
		t.Errorf("it is %s: %v", c.Outcome, c.Err)
	}
	w.b.Revoke(w.grant) // no write under it is left, and it is not closed
	eventually(t, "the late request has come", func() bool { return late.Load() > 0 })
	if n := revoked(w.B.Seen(), w.grant, true); n != 0 {
		t.Error("the grant was closed before the late request came")
	}
	close(held)
	w.B.Await("closed", func(evs []rdma.Event) bool { return revoked(evs, w.grant, true) == 1 })
	w.Close()
}

// A packet of a connection that is over does not fit the next one that has its number.
func TestNumbersThatAreUsedAgain(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1)
	seen := map[uint32]map[uint32]bool{} // PSNs, by number of the queue pair
	for range 8 {
		for _, q := range append(f.queuesOf("a0"), f.queuesOf("b0")...) {
			if seen[q.qpn] == nil {
				seen[q.qpn] = map[uint32]bool{}
			}
			if seen[q.qpn][q.expected] {
				t.Errorf("queue pair %d begins at %d again", q.qpn, q.expected)
			}
			seen[q.qpn][q.expected] = true
		}
		w.A.Fence(w.number)
		w.B.Fence(w.number)
		w.number = w.Connect()
	}
	w.B.Fence(w.number)
	w.B.Revoke(w.grant)
	w.Close()
}

// A receiver that takes nothing for a while is sent no more arrivals than it has receives
// for, and no stripe is lost by that; then all goes on.
func TestAReceiverThatIsSlow(t *testing.T) {
	f := newSoft()
	f.limit = func(string) Limits {
		l := softLimits
		l.MaxCQE = 128 // of them 32 receives
		return l
	}
	w := newSoftPair(t, f, 1, 1)
	stripes := f.queuesOf("b0")
	f.mu.Lock()
	for _, q := range stripes {
		q.deaf = true
	}
	f.mu.Unlock()
	var ws []*rdma.Write
	for i := range uint64(200) {
		ws = append(ws, w.Write(1, w.grant, rdmatest.Contiguous(w.from, i*64, w.to, i*64, 64)))
	}
	w.A.Post(w.number, ws...)
	eventually(t, "both stripes have no credit left", func() bool {
		w.a.mu.Lock()
		defer w.a.mu.Unlock()
		full := 0
		for _, st := range w.a.core.Sessions["b"].stripes {
			if st.sent == st.credit && st.sent == 32 && len(st.chunks) == 0 {
				full++
			}
		}
		return full == 2
	})
	time.Sleep(2 * f.retry) // one more would have been given up by now
	if n := live(w.a, "b"); n != 2 {
		t.Errorf("%d stripes carry writes, want 2", n)
	}
	f.mu.Lock()
	for _, q := range stripes {
		q.deaf = false
		q.signals++
		q.signal.Broadcast()
	}
	f.mu.Unlock()
	for id, c := range w.A.AwaitWrites(ws) {
		if c.Outcome != rdma.Landed {
			t.Fatalf("write %d is %s: %v", id, c.Outcome, c.Err)
		}
	}
	if !bytes.Equal(w.from.Memory.Bytes()[:200*64], w.to.Memory.Bytes()[:200*64]) {
		t.Error("the bytes differ")
	}
	w.B.Revoke(w.grant)
	w.Close()
}
