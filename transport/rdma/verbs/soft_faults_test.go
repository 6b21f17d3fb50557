package verbs

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/internal/provider"
)

// A fault of one queue pair costs only its stripe: every write lands correctly, and the stripe
// is replaced.
func TestAStripeThatFailsIsReplaced(t *testing.T) {
	hidesArrivals := map[string]bool{"nothing completes": true, "nothing completes, with an error event": true, "polls fail": true}
	for name, fail := range map[string]func(f *soft, q *softQueue){
		"a part of a chain is posted": func(f *soft, q *softQueue) { q.partial = 2 },
		"polls fail": func(f *soft, q *softQueue) {
			q.pollErr = &CallError{Call: "ibv_poll_cq", Err: syscall.EIO}
			q.signals++
			q.signal.Broadcast()
		},
		"nothing completes": func(f *soft, q *softQueue) { q.mute = true },
		"nothing completes, with an error event": func(f *soft, q *softQueue) {
			q.mute = true
			q.nic.events <- deviceEvent{kind: eventQueue, queue: q.qpn, text: "completion queue error"}
		},
		"only flush errors are reported": func(f *soft, q *softQueue) { q.breakLocked() },
		"the move to the error state fails": func(f *soft, q *softQueue) {
			q.failErr = &CallError{Call: "ibv_modify_qp to ERR", Err: syscall.EINVAL}
			q.breakLocked()
		},
		"destroy fails at first": func(f *soft, q *softQueue) { q.destroyFailures = 3; q.breakLocked() },
		"destroy fails half-way": func(f *soft, q *softQueue) { q.halfway = 2; q.breakLocked() },
	} {
		for _, side := range []string{"a", "b"} {
			if side == "b" && hidesArrivals[name] {
				continue // see TestUnreportedArrivalsEndTheSession and TestArrivalsLostWithAStripeEndTheSession
			}
			inVirtualTime(t, name+", at "+side, func(t *testing.T) {
				f := newSoft()
				f.idlePoll = spinDefault
				w := newSoftPair(t, f, 1, 1, overPipes(), func(c *Config) {
					c.StallTimeout = time.Minute     // longer than the test waits
					if name == "nothing completes" { // only this case may depend on the timeout
						c.StallTimeout = time.Second
					}
				})
				ws := w.all(16)
				for _, x := range ws[:4] {
					w.A.Post(w.number, x)
				}
				victim := f.queuesOf(side + "0")[0]
				f.mu.Lock()
				fail(f, victim)
				f.mu.Unlock()
				for _, x := range ws[4:] {
					w.A.Post(w.number, x)
				}
				for id, c := range w.A.AwaitWrites(ws) {
					if c.Outcome != rdma.Landed {
						t.Errorf("write %d is %s: %v", id, c.Outcome, c.Err)
					}
				}
				w.same()
				if name != "a part of a chain is posted" || side == "a" { // b posts no chain, so this fault never occurs there
					eventually(t, "the queue pair is destroyed", func() bool {
						w.A.MustLand(w.number, w.all(4)...) // until the faulty stripe has taken a write
						time.Sleep(50 * time.Millisecond)
						f.mu.Lock()
						defer f.mu.Unlock()
						return victim.state == destroyed
					})
					eventually(t, "two stripes again", func() bool { return live(w.a, "b") == 2 && live(w.b, "a") == 2 })
				}
				w.B.Revoke(w.grant)
				w.Close()
			})
		}
	}
}

// If a device places bytes without reporting them, a revoked grant waits for arrivals that
// never come. The session then ends, which closes the grant.
func TestUnreportedArrivalsEndTheSession(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1, func(c *Config) { c.GoneTimeout = 200 * time.Millisecond })
	for _, q := range f.queuesOf("b0") {
		f.mu.Lock()
		q.mute = true
		f.mu.Unlock()
	}
	w.A.MustLand(w.number, w.all(8)...)
	w.same()
	w.b.Revoke(w.grant)
	if why := w.disconnected(w.B); !strings.Contains(why.Error(), "did not report all arrivals") {
		t.Errorf("b's disconnect reason is %v", why)
	}
	w.B.Await("closed", func(evs []rdma.Event) bool { return revoked(evs, w.grant, true) == 1 })
	w.B.Fence(w.number)
	w.Close()
}

// Soft-RoCE in Linux 6.1 can report an arrival before its record. Such an arrival is not
// counted, even if it is the stripe's first. The stripe drains and the session ends. The shortest
// timeout stands for a process that is paused while it drains: it still takes what the device has completed.
func TestArrivalWithoutItsRecordIsNotCounted(t *testing.T) {
	for _, drain := range []time.Duration{drainTimeout, time.Nanosecond} {
		t.Run(drain.String(), func(t *testing.T) { arrivalWithoutItsRecord(t, drain) })
	}
}

func arrivalWithoutItsRecord(t *testing.T, drain time.Duration) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1, func(c *Config) { c.drain = drain })
	w.b.mu.Lock()
	st := w.b.core.Sessions["a"].stripes[0]
	w.b.mu.Unlock()
	for _, q := range f.queuesOf("b0") {
		f.mu.Lock()
		q.dropRecords = q.number() == st.queue.number()
		f.mu.Unlock()
	}
	eventually(t, "the stripe is destroyed", func() bool {
		_ = w.a.Post(w.A.Session(w.number), w.all(4)) // until the faulty stripe has taken a write
		select {
		case <-st.ended:
			return true
		default:
			return false
		}
	})
	w.disconnected(w.A) // the sender notices the missing arrival
	w.b.mu.Lock()
	if st.arrived != 0 || st.refilled != st.flushed {
		t.Errorf("the stripe counts %d arrivals; of %d receives %d have come back", st.arrived, st.refilled, st.flushed)
	}
	w.b.mu.Unlock()
	w.Close()
}

// If a stripe is lost with unreported arrivals, the session ends, so that the writes are
// repeated after the fence.
func TestArrivalsLostWithAStripeEndTheSession(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1)
	victim := f.queuesOf("b0")[0]
	f.mu.Lock()
	victim.mute = true
	receives := victim.receives
	f.mu.Unlock()
	eventually(t, "a write lands on the muted queue pair", func() bool {
		w.A.MustLand(w.number, w.all(16)...)
		f.mu.Lock()
		defer f.mu.Unlock()
		return victim.receives < receives
	})
	f.send("b0", deviceEvent{kind: eventQueue, queue: victim.qpn, text: "completion queue error"})
	if why := w.disconnected(w.A); !strings.Contains(why.Error(), "the peer counted 0 of the") {
		t.Errorf("a's disconnect reason is %v", why)
	}
	w.disconnected(w.B)
	w.A.Fence(w.number)
	w.B.Fence(w.number)
	w.number = w.Connect()
	w.connected()
	w.A.MustLand(w.number, w.all(16)...)
	w.same()
	w.B.Revoke(w.grant)
	w.Close()
}

// A port is checked again if sysfs lags behind its "active" event.
func TestPortIsRecheckedIfSysfsLags(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 2, 1, func(c *Config) { c.QueuePairs = 1 })
	state := filepath.Join(w.a.config.Sysfs, "class/infiniband/a1/ports/1/state")
	write := func(text string) {
		if err := os.WriteFile(state, []byte(text+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("1: DOWN")
	f.send("a1", deviceEvent{kind: eventPort, port: 1, text: "port active"})
	eventually(t, "one stripe", func() bool { return live(w.a, "b") == 1 })
	write("4: ACTIVE")
	eventually(t, "two stripes", func() bool { return live(w.a, "b") == 2 })
	w.A.MustLand(w.number, w.all(8)...)
	w.B.Revoke(w.grant)
	w.Close()
}

// A chunk is retried if the device unexpectedly reports a full queue.
func TestChunkIsRetriedAfterAFullQueue(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1)
	stripes := f.queuesOf("a0")
	f.mu.Lock()
	for _, q := range stripes {
		q.full = 5
	}
	f.lag = func() time.Duration { return 100 * time.Microsecond }
	f.mu.Unlock()
	w.A.MustLand(w.number, w.all(32)...)
	w.same()
	for _, q := range stripes {
		f.mu.Lock()
		if q.full == 5 || q.state != readyToSend {
			t.Errorf("queue pair %d reported a full queue %d times, and is in state %d", q.qpn, 5-q.full, q.state)
		}
		f.mu.Unlock()
	}
	w.B.Revoke(w.grant)
	w.Close()
}

// The chunks that fill a queue may complete before the poster learns that it was full. Nothing would then complete any more.
func TestAFullQueueThatHasDrainedKeepsItsStripe(t *testing.T) {
	for _, needsProof := range []bool{false, true} {
		f := newSoft()
		w := newSoftPair(t, f, 1, 1, func(c *Config) { c.QueuePairs = 1 })
		st, q := w.a.core.Sessions["b"].stripes[0], f.queuesOf("a0")[0]
		chunks := func() int {
			w.a.mu.Lock()
			defer w.a.mu.Unlock()
			return len(st.chunks)
		}
		release, refused := make(chan struct{}), 1
		if needsProof {
			refused = 0
		}
		f.mu.Lock()
		q.full, q.starved = 1, true
		q.afterFull = func() {
			close(release)
			eventually(t, "the earlier chunk completes", func() bool { return chunks() == refused })
		}
		f.mu.Unlock()
		ws := w.all(32)[:1+refused]
		w.A.Post(w.number, ws[0])
		eventually(t, "a chunk is in flight", func() bool { return chunks() == 1 })
		w.A.Post(w.number, ws[1:]...)
		w.a.mu.Lock()
		st.unproven = needsProof
		provider.Wake(st.wakes)
		w.a.mu.Unlock()
		<-release
		f.mu.Lock()
		q.starved = false
		q.signals++
		q.signal.Broadcast()
		f.mu.Unlock()
		w.A.AwaitWrites(ws)
		w.A.MustLand(w.number, w.all(32)...)
		w.same()
		f.mu.Lock()
		if q.state != readyToSend {
			t.Errorf("with a proof %v: the queue pair is in state %d", needsProof, q.state)
		}
		f.mu.Unlock()
		w.B.Revoke(w.grant)
		w.Close()
	}
}

// If one of two rails fails, all writes land over the other. A port that returns is used again.
func TestWritesFailOverToAnotherRail(t *testing.T) {
	for name, c := range map[string]struct {
		fail, restore func(f *soft)
	}{
		"black hole": {
			func(f *soft) { f.sever("a1", "b1", true) }, func(f *soft) { f.sever("a1", "b1", false) },
		},
		"port of a": {
			func(f *soft) { f.send("a1", deviceEvent{kind: eventPortDown, port: 1, text: "port error"}) },
			func(f *soft) { f.send("a1", deviceEvent{kind: eventPort, port: 1, text: "port active"}) },
		},
		"port of b": {
			func(f *soft) { f.send("b1", deviceEvent{kind: eventPortDown, port: 1, text: "port error"}) },
			func(f *soft) { f.send("b1", deviceEvent{kind: eventPort, port: 1, text: "port active"}) },
		},
		"device of a": {func(f *soft) { f.send("a1", deviceEvent{kind: eventDevice, text: "device fatal error"}) }, nil},
		"device of b": {func(f *soft) { f.send("b1", deviceEvent{kind: eventDevice, text: "device fatal error"}) }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newSoft()
			w := newSoftPair(t, f, 2, 2, func(c *Config) { c.QueuePairs = 1 })
			f.mu.Lock()
			f.lag = func() time.Duration { return 200 * time.Microsecond }
			f.mu.Unlock()
			ws := w.all(64)
			for i, x := range ws {
				if i == 16 {
					c.fail(f)
				}
				w.A.Post(w.number, x)
			}
			for id, c := range w.A.AwaitWrites(ws) {
				if c.Outcome != rdma.Landed {
					t.Errorf("write %d is %s: %v", id, c.Outcome, c.Err)
				}
			}
			w.same()
			eventually(t, "the faulty stripe is gone", func() bool {
				w.A.MustLand(w.number, w.all(4)...) // until it has taken a write
				return !joins(w.a, "b", 1, 1) && !joins(w.b, "a", 1, 1)
			})
			if c.restore != nil {
				c.restore(f)
				eventually(t, "both rails work", func() bool { return len(idleRails(w.a, "b")) == 0 && len(idleRails(w.b, "a")) == 0 })
			}
			w.A.MustLand(w.number, w.all(8)...)
			w.B.Revoke(w.grant)
			w.Close()
		})
	}
}

// When a port's address changes, its stripes are destroyed. The session has no other port, so it
// ends. The next session's stripes use the new address.
func TestNewStripesUseAChangedAddress(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1)
	w.A.MustLand(w.number, w.all(8)...)
	gid := filepath.Join(w.a.config.Sysfs, "class/infiniband/a0/ports/1/gids/0")
	if err := os.WriteFile(gid, []byte(sysGID("10.99.0.1")+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	old := f.queuesOf("a0")
	f.send("a0", deviceEvent{kind: eventPort, port: 1, text: "GID change"})
	for _, q := range old {
		eventually(t, "the queue pair is destroyed", func() bool { f.mu.Lock(); defer f.mu.Unlock(); return q.state == destroyed })
	}
	// The session ended with its two stripes, so connect the next one.
	w.disconnected(w.A)
	w.disconnected(w.B)
	w.A.Fence(w.number)
	w.B.Fence(w.number)
	w.number = w.Connect()
	w.connected()
	w.A.MustLand(w.number, w.all(8)...)
	w.same()
	for _, q := range f.queuesOf("a0") {
		if got := q.link.Local.String(); got != "10.99.0.1" {
			t.Errorf("a queue pair uses %s", got)
		}
	}
	w.B.Revoke(w.grant)
	w.Close()
}

// Losing the last stripe ends the session on both sides. The next generation works.
func TestLosingTheLastStripeEndsTheSession(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1)
	f.sever("a0", "b0", true)
	ws := w.all(8)
	for _, x := range ws {
		if err := w.a.Post(w.A.Session(w.number), []*rdma.Write{x}); err != nil && !errors.Is(err, rdma.ErrNotConnected) {
			t.Fatal(err)
		}
	}
	why := w.disconnected(w.A)
	if !strings.Contains(why.Error(), "transport retries exceeded") || !strings.Contains(why.Error(), "by the path") {
		t.Errorf("a's disconnect reason is %v", why)
	}
	w.disconnected(w.B)
	for id, c := range w.A.AwaitWrites(ws) {
		if c.Outcome == rdma.Landed {
			t.Errorf("write %d has landed although the path drops all packets", id)
		}
	}
	f.sever("a0", "b0", false)
	w.A.Fence(w.number)
	w.B.Fence(w.number)
	w.number = w.Connect()
	w.connected()
	w.A.MustLand(w.number, w.all(8)...)
	w.same()
	w.B.Revoke(w.grant)
	w.Close()
}

// A stale key ends the session and blames the peer. Other sessions on the device are
// unaffected.
func TestAStaleKeyEndsOnlyItsSession(t *testing.T) {
	f := newSoft()
	w := newSoftPair(t, f, 1, 1)
	other := softNode(t, f, "c", 1)
	defer other.Close()
	number := rdma.Generation{Number: 1, Low: 5, High: 6}
	for _, x := range []struct {
		p    *Provider
		self string
		peer string
		to   *Provider
		dial bool
	}{{w.a, "a", "c", other, true}, {other, "c", "a", w.a, false}} {
		if err := x.p.Connect(rdma.Connection{Session: rdma.SessionID{Peer: x.peer, Generation: number}, Self: x.self, Dial: x.dial, Endpoint: x.to.Endpoint()}); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "the other session has both stripes", func() bool { return live(w.a, "c") == 2 && live(other, "a") == 2 })

	w.A.MustLand(w.number, w.all(8)...)
	w.b.mu.Lock()
	stale := w.b.memory[w.to.Region].keys[0][0].(*softMemory)
	w.b.mu.Unlock()
	f.mu.Lock()
	delete(stale.nic.memory, stale.key)
	f.mu.Unlock()
	ws := w.all(8)
	if err := w.a.Post(w.A.Session(w.number), ws); err != nil {
		t.Fatal(err)
	}
	for id, c := range w.A.AwaitWrites(ws) {
		if c.Outcome == rdma.Landed {
			t.Errorf("write %d has landed without a key", id)
		}
	}
	why := w.disconnected(w.A)
	var q *QueueError
	if !errors.As(why, &q) || q.Status.Blame() != Peer || !strings.Contains(why.Error(), "remote access error") {
		t.Errorf("a's disconnect reason is %v", why)
	}
	w.a.mu.Lock()
	if s := w.a.core.Sessions["c"]; s.State != provider.Up || len(s.stripes) != 2 {
		t.Errorf("the session of another peer is in state %d with %d stripes: %v", s.State, len(s.stripes), s.Why)
	}
	w.a.mu.Unlock()
	f.mu.Lock()
	stale.nic.memory[stale.key] = stale
	f.mu.Unlock()
	w.disconnected(w.B)
	w.B.Fence(w.number)
	w.B.Revoke(w.grant)
	w.Close()
}

func TestARevokeDuringCloseReportsTheGrantAsOpen(t *testing.T) {
	w := newSoftPair(t, newSoft(), 1, 1)
	defer w.Close()
	w.b.mu.Lock()
	w.b.core.Closed = true // the first step of Close
	w.b.mu.Unlock()
	w.b.Revoke(w.grant)
	w.B.Await("revoked", func(evs []rdma.Event) bool { return revoked(evs, w.grant, false)+revoked(evs, w.grant, true) > 0 })
	if revoked(w.B.Seen(), w.grant, true) > 0 {
		t.Error("the grant is reported as closed while its session can still write")
	}
}
