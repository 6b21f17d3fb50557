package tcp

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"kvferry/tests/support/efatest"
	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
	"kvferry/transport/reads"
)

// These tests hold a read in its middle. They check two rules: no byte lands after its grant is reported closed or its
// generation fenced, and bytes that were read after their write had ended never arrive.

const (
	heldBytes = 2 << 20

	owned  = 0x11 // fills a source while its write holds it
	reused = 0x5a // fills memory that its provider has given back

	// mistakeTime is how long a test watches for what must not happen.
	mistakeTime = 100 * time.Millisecond
)

// heldRead is a write from A to B in one stripe. Each card has read a part of its first frame, and the second frame waits.
type heldRead struct {
	*efaWorld
	number   uint64
	from, to rdmatest.Region
	grant    rdma.GrantID
}

func holdRead(t *testing.T, f *efatest.Fabric) *heldRead {
	h := &heldRead{efaWorld: newEFAWorld(t, f, Config{Connections: 1, FrameBytes: heldBytes / 2})}
	h.from = h.Register(h.A, heldBytes)
	h.to = h.Register(h.B, heldBytes)
	h.from.Fill(owned)
	h.number = h.Connect()
	h.grant = h.Grant(h.B, rdmatest.Whole(h.to))
	h.hostA.HoldAfter(1)
	h.A.Post(h.number, h.whole(1))
	until(t, "a read has begun", func() bool { return has(h.to, owned) })
	return h
}

func (h *heldRead) whole(tag rdma.Tag) *rdma.Write {
	return h.Write(tag, h.grant, rdmatest.Contiguous(h.from, 0, h.to, 0, heldBytes))
}

func has(r rdmatest.Region, b byte) bool { return bytes.IndexByte(r.Memory.Bytes(), b) >= 0 }

// passes requires that the session carries another write. The held frames have then had their acks.
func (h *heldRead) passes() {
	from, to := h.Register(h.A, 4096), h.Register(h.B, 4096)
	h.A.MustArrive(h.number, h.Write(2, h.Grant(h.B, rdmatest.Whole(to)), rdmatest.Contiguous(from, 0, to, 0, 4096)))
}

func wantNoArrival(t *testing.T, n *rdmatest.Node, g rdma.GrantID) {
	t.Helper()
	for _, ev := range eventsOf[rdma.Arrived](n.Seen()) {
		if ev.Grant == g {
			t.Errorf("got %+v, want no arrival", ev)
		}
	}
}

// wantNoLanding reuses a target, and lets the reads from a host go on.
func wantNoLanding(t *testing.T, source *efatest.Host, to rdmatest.Region) {
	t.Helper()
	to.Fill(reused)
	source.Heal()
	time.Sleep(mistakeTime)
	if n := bytes.Count(to.Memory.Bytes(), []byte{reused}); n != heldBytes {
		t.Fatalf("%d bytes have landed in memory that was given back", heldBytes-n)
	}
}

func TestEFACountsNothingThatIsReadAfterItsWrite(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		t.Run("quiesce", func(t *testing.T) {
			h := holdRead(t, f)
			h.a.Quiesce(1)
			firstOf[rdma.Quiesced](h.A)
			h.from.Fill(reused)
			h.hostA.Release()
			h.passes()
			if !has(h.to, reused) {
				t.Error("no read was late")
			}
			wantNoArrival(t, h.B, h.grant)
		})
		t.Run("deregister", func(t *testing.T) { // the read fails, which must not end the session
			h := holdRead(t, f)
			h.a.Quiesce(1)
			firstOf[rdma.Quiesced](h.A)
			if err := h.a.Deregister(h.from.Region); err != nil {
				t.Fatal(err)
			}
			h.hostA.Release()
			h.passes()
			wantNoArrival(t, h.B, h.grant)
		})
		t.Run("fence", func(t *testing.T) {
			h := holdRead(t, f)
			h.A.Fence(h.number)
			h.from.Fill(reused)
			h.hostA.Release()
			firstOf[rdma.Disconnected](h.B)
			wantNoArrival(t, h.B, h.grant)
		})
	})
}

func TestEFAClosesAGrantOnlyAfterItsReads(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		h := holdRead(t, f)
		h.b.Revoke(h.grant)
		time.AfterFunc(mistakeTime, h.hostA.Release)
		if ev := firstOf[rdma.Revoked](h.B); !ev.Closed {
			t.Errorf("got %+v, want a closed grant", ev)
		}
		wantNoLanding(t, h.hostA, h.to)
		h.passes()
	})
}

func TestEFAEndsItsReadsBeforeFenced(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		h := holdRead(t, f)
		h.B.Fence(h.number)
		if ev := firstOf[rdma.Fenced](h.B); len(ev.Open) > 0 {
			t.Errorf("got %+v, want no open grant", ev)
		}
		wantNoLanding(t, h.hostA, h.to)
		wantNoArrival(t, h.B, h.grant)
		h.A.Fence(h.number)
		h.A.MustArrive(h.Connect(), h.whole(1))
		if has(h.to, reused) {
			t.Error("the next generation has not filled the grant")
		}
	})
}

func TestEFAKeepsAGrantOpenIfItsReadCannotBeCancelled(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		h := holdRead(t, f)
		h.hostB.FailDestruction()
		h.B.Fence(h.number)
		if ev := firstOf[rdma.Fenced](h.B); len(ev.Open) != 1 || ev.Open[0].Grant != h.grant {
			t.Errorf("got %+v, want the grant as open", ev)
		}
		h.A.Fence(h.number)
		h.hostA.Release()
		h.number = h.Connect()
		again := h.whole(1)
		h.A.Post(h.number, again)
		h.A.AwaitWrites([]*rdma.Write{again})
		h.passes()
		wantNoArrival(t, h.B, h.grant) // the old read could overwrite it
		h.b.Revoke(h.grant)
		if ev := firstOf[rdma.Revoked](h.B); ev.Closed {
			t.Errorf("got %+v, want an open grant", ev)
		}
		if err := h.b.Deregister(h.to.Region); !errors.Is(err, rdma.ErrBusy) {
			t.Errorf("Deregister: got %v, want ErrBusy", err)
		}
		if err := h.b.Close(); !errors.Is(err, reads.ErrStuck) {
			t.Errorf("Close: got %v, want ErrStuck", err)
		}
	})
}

func (h *heldRead) endsAsSilent() {
	if ev := firstOf[rdma.Completed](h.A); ev.Outcome != rdma.Unknown || !errors.Is(ev.Err, rdma.ErrSilent) {
		h.t.Fatalf("got %+v, want an unknown outcome and ErrSilent", ev)
	}
	firstOf[rdma.Disconnected](h.B)
	h.B.Revoke(h.grant)
	wantNoLanding(h.t, h.hostA, h.to)
	wantNoArrival(h.t, h.B, h.grant)
}

// One card's read fails while the other's is still under way.
func TestEFAEndsASessionAsSilentIfAReadFails(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		for card := range 2 {
			h := holdRead(t, f)
			h.hostA.Card(h.hostA.Cards[card]).FailReads()
			h.endsAsSilent()
		}
	})
}

func TestEFAEndsASessionAsSilentIfAReadNeverEnds(t *testing.T) {
	extent.Long(t, "waits for 5 s")
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) { holdRead(t, f).endsAsSilent() })
}

func TestEFAsReceiverNamesAFailedReadWhicheverStripeEndsFirst(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		for range 10 {
			w := newEFAWorld(t, f, Config{})
			from, to := w.Register(w.A, 4096), w.Register(w.B, 4096)
			number := w.Connect()
			w.hostA.FailReads()
			w.A.Post(number, w.Write(1, w.Grant(w.B, rdmatest.Whole(to)), rdmatest.Contiguous(from, 0, to, 0, 4096)))
			if err := firstOf[rdma.Disconnected](w.B).Err; !errors.Is(err, rdma.ErrSilent) || !strings.Contains(err.Error(), "status") {
				t.Fatalf("got %v, want the card's status and ErrSilent", err)
			}
		}
	})
}
