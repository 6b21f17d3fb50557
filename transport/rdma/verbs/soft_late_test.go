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

// latePair returns a pair with two stripes. a's first request fails, but lands later if b's
// queue pair still exists. b's queue pairs keep receiving until the test closes held.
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

// stripeLost waits until a has a lost stripe that b has not confirmed.
func (w *softPair) stripeLost() {
	eventually(w.t, "a stripe is lost", func() bool {
		w.a.mu.Lock()
		defer w.a.mu.Unlock()
		return len(w.a.core.Sessions["b"].unconfirmed) > 0
	})
}

// Until the peer has destroyed its end, lost chunks are not resent and the grant stays open. A
// late request thus hits only granted pages.
func TestLateRequestLandsOnlyInGrantedPages(t *testing.T) {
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
		t.Errorf("the write has ended (%v), or the late request did not land: the test's precondition does not hold", w.a.core.Sessions["b"].live)
	}
	w.a.mu.Unlock()
	close(held)
	w.A.AwaitWrites([]*rdma.Write{x})
	w.B.Await("closed", func(evs []rdma.Event) bool { return revoked(evs, w.grant, true) == 1 })
	w.Close()
}

// A quiesced write that may still land completes as Unknown, and keeps its grant open.
func TestWriteThatMayStillLandCompletesAsUnknown(t *testing.T) {
	t.Parallel()
	w, late, held := latePair(t)
	x := w.Write(1, w.grant, rdmatest.Contiguous(w.from, 0, w.to, 0, softSize))
	w.A.Post(w.number, x)
	w.stripeLost()
	w.a.Quiesce(1)
	if c := w.A.AwaitWrites([]*rdma.Write{x})[x.ID]; c.Outcome != rdma.Unknown {
		t.Errorf("the write is %s, want unknown: %v", c.Outcome, c.Err)
	}
	w.b.Revoke(w.grant) // stays open although all its writes have completed
	eventually(t, "the late request has come", func() bool { return late.Load() > 0 })
	if n := revoked(w.B.Seen(), w.grant, true); n != 0 {
		t.Error("the grant was closed before the late request came")
	}
	close(held)
	w.B.Await("closed", func(evs []rdma.Event) bool { return revoked(evs, w.grant, true) == 1 })
	w.Close()
}

// A queue pair that reuses a number rejects packets of the earlier connection.
func TestReusedQueuePairNumberGetsANewPSN(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1)
	seen := map[uint32]map[uint32]bool{} // PSNs, by number of the queue pair
	for range 8 {
		for _, q := range append(f.queuesOf("a0"), f.queuesOf("b0")...) {
			if seen[q.qpn] == nil {
				seen[q.qpn] = map[uint32]bool{}
			}
			if seen[q.qpn][q.expected] {
				t.Errorf("queue pair %d reuses the initial PSN %d", q.qpn, q.expected)
			}
			seen[q.qpn][q.expected] = true
		}
		w.A.Fence(w.number)
		w.B.Fence(w.number)
		w.number = w.Connect()
		w.connected()
	}
	w.B.Fence(w.number)
	w.B.Revoke(w.grant)
	w.Close()
}

// Credits keep a sender from overrunning a slow receiver. No stripe is lost, and the writes
// resume.
func TestCreditsProtectASlowReceiver(t *testing.T) {
	f := newSoft()
	f.limit = func(string) Limits {
		l := softLimits
		l.MaxCQE = 128 // gives 32 receives
		return l
	}
	w := newSoftPair(t, f, 1, 1)
	stripes := f.queuesOf("b0")
	f.mu.Lock()
	for _, q := range stripes {
		q.starved = true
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
	time.Sleep(2 * f.retry) // an excess arrival would have failed by now
	if n := live(w.a, "b"); n != 2 {
		t.Errorf("%d stripes carry writes, want 2", n)
	}
	f.mu.Lock()
	for _, q := range stripes {
		q.starved = false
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
