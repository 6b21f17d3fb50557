//go:build cgo && linux && !kvferry_portable

package verbs

import (
	"errors"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// These tests inject faults into a real kernel with soft-RoCE. tests/processes/softroce/init runs them.

const faultBytes = 8 << 20

// twoGuests connects a and b on two devices, and grants all of b's memory.
func twoGuests(t *testing.T, change func(c *Config)) (a, b *guest, from, to rdmatest.Region, id rdma.GrantID) {
	t.Helper()
	inGuest(t)
	a, b = listenGuest(t, "a", changed("a", change, "rxea")), listenGuest(t, "b", changed("b", change, "rxeb"))
	from, to = a.memory(faultBytes), b.memory(faultBytes)
	rdmatest.Randomize(from, 7)
	id = b.grant("a", to)
	a.join(b, 1)
	return a, b, from, to, id
}

func changed(name string, change func(c *Config), devices ...string) Config {
	c := guestConfig(name, devices...)
	if change != nil {
		change(&c)
	}
	return c
}

// reconnectAndCopy fences generation 1 on both sides, and transfers all memory in generation 2.
func reconnectAndCopy(a, b *guest, from, to rdmatest.Region, id rdma.GrantID) {
	a.t.Helper()
	a.usable()
	b.usable()
	a.fence("b", 1)
	b.fence("a", 1)
	clear(to.Memory.Bytes())
	a.join(b, 2)
	ws := a.all(1, id, from, to, 16)
	a.post("b", 2, ws)
	a.land(ws)
	a.same(ws, from, to)
	a.close()
	b.close()
}

// A stale key ends the session and blames the peer. Other sessions on the device are
// unaffected.
func TestFaultAStaleKeyEndsOnlyItsSession(t *testing.T) {
	a, b, from, to, id := twoGuests(t, nil)
	c := listenGuest(t, "c", guestConfig("c", "rxeb"))
	others := c.memory(faultBytes)
	other := c.grant("a", others)
	a.join(c, 1)
	flow := a.stream("c", 1, other, from, others)

	b.p.mu.Lock()
	r := b.p.memory[to.Region]
	keys := r.keys
	r.keys = make([][]registration, len(keys)) // keeps Close from deregistering them again
	b.p.mu.Unlock()
	if err := b.p.release(&region{keys: keys}); err != nil {
		t.Fatal(err)
	}
	bad := a.all(1, id, from, to, 16)
	a.post("b", 1, bad)
	if n := a.cutShort(bad); n > 0 {
		t.Errorf("%d writes have landed without a key", n)
	}
	why := a.disconnected("b", 1)
	if q := (*QueueError)(nil); !errors.As(why, &q) || q.Status.Blame() != Peer || q.Status.String() != "remote access error" {
		t.Errorf("a's disconnect reason is %v, want a remote access error", why)
	}
	b.disconnected("a", 1)
	if slices.ContainsFunc(to.Memory.Bytes(), func(x byte) bool { return x != 0 }) {
		t.Error("a byte has landed without a key")
	}
	a.land(flow.end(true))
	flow.same()
	last := a.all(2, other, from, others, 16)
	a.post("c", 1, last)
	a.land(last)
	a.same(last, from, others)

	a.fence("b", 1)
	b.fence("a", 1)
	b.p.Revoke(id)
	to = b.memory(faultBytes)
	id = b.grant("a", to)
	a.join(b, 2)
	good := a.all(1, id, from, to, 16)
	a.post("b", 2, good)
	a.land(good)
	a.same(good, from, to)
	a.close()
	b.close()
	c.close()
}

// When the peer is killed, the closed channel ends the session at once, without waiting 7 s for
// the device.
func TestFaultAPeerThatIsKilledEndsItsWritesAtOnce(t *testing.T) {
	inGuest(t)
	a := listenGuest(t, "a", changed("a", func(c *Config) {
		c.Timeout, c.Retries, c.StallTimeout = 18, 6, 20*time.Second
		c.ChunkBytes = stoppedChunk
	}, "rxea"))
	b := startPeer(t, "rxeb")
	from := a.memory(peerBytes)
	rdmatest.Randomize(from, 8)
	a.connect("b", 1, b.endpoint)
	a.connected("b", 1)
	ws := a.stopInTheMiddle(b, from)
	b.signal(syscall.SIGKILL)
	killed := time.Now()
	why := a.disconnected("b", 1)
	took := time.Since(killed)
	landed := a.cutShort(ws)
	t.Logf("%d of %d writes had landed; after %s: %v", landed, len(ws), took, why)
	if landed == 0 || landed == len(ws) {
		t.Errorf("%d of %d writes have landed: the peer was not killed in the middle of them", landed, len(ws))
	}
	if !strings.Contains(why.Error(), "channel") || took > 7*time.Second {
		t.Errorf("a disconnected after %s: %v; want a channel error within 7 s", took, why)
	}
	if err := b.wait(); err == nil {
		t.Error("the peer exited normally, want it killed")
	}
	a.fence("b", 1)
	a.close()
}

// A stopped peer accepts writes until its receives run out. Quiesce does not wait for it, and
// the other writes continue when it resumes.
func TestFaultWritesResumeWhenAStoppedPeerContinues(t *testing.T) {
	inGuest(t)
	a := listenGuest(t, "a", changed("a", func(c *Config) {
		c.ChunkBytes = stoppedChunk
		c.StallTimeout = 20 * time.Second // also bounds the wait for credits
	}, "rxea"))
	b := startPeer(t, "rxeb")
	from := a.memory(peerBytes)
	rdmatest.Randomize(from, 9)
	a.connect("b", 1, b.endpoint)
	a.connected("b", 1)
	ws := a.stopInTheMiddle(b, from)
	kept, stopped := ws[:32], ws[32:]
	time.Sleep(2 * time.Second)
	if n := len(a.ends(ws)); n == len(ws) {
		t.Error("all writes have ended while the peer was stopped")
	}
	a.p.Quiesce(2)
	find(a, "quiesced", func(e rdma.Quiesced) bool { return e.Tag == 2 })
	for _, c := range a.some(stopped, len(stopped)) {
		if c.Outcome == rdma.Unknown {
			t.Errorf("write %d is unknown, although its stripe is healthy: %v", c.ID, c.Err)
		}
	}
	b.signal(syscall.SIGCONT)
	a.land(kept)
	more := a.all(3, peerGrant, from, b.memory, 64)
	a.post("b", 1, more)
	a.land(more)
	b.same(more, from)
	a.fence("b", 1)
	b.end()
	a.close()
}

// A link that goes down ends its writes with a reason. The next generation works once the link
// is back.
func TestFaultLocalLinkLossEndsTheSession(t *testing.T)  { testLinkLoss(t, "va") }
func TestFaultRemoteLinkLossEndsTheSession(t *testing.T) { testLinkLoss(t, "vb") }

func testLinkLoss(t *testing.T, name string) {
	a, b, from, to, id := twoGuests(t, nil)
	flow := a.stream("b", 1, id, from, to)
	restore := cutLink(t, name)
	why := a.disconnected("b", 1)
	ws := flow.end(false)
	t.Logf("%d of %d writes had landed: %v", a.cutShort(ws), len(ws), why)
	b.disconnected("a", 1)
	flow.same()
	restore()
	reconnectAndCopy(a, b, from, to, id)
}

// On an idle session, both sides learn of a lost link from the device's event.
func TestFaultLinkLossEndsAnIdleSession(t *testing.T) {
	a, b, from, to, id := twoGuests(t, nil)
	restore := cutLink(t, "vb")
	for _, why := range []error{a.disconnected("b", 1), b.disconnected("a", 1)} {
		if !strings.Contains(why.Error(), "port error") {
			t.Errorf("disconnect reason is %v, want a port error", why)
		}
	}
	restore()
	reconnectAndCopy(a, b, from, to, id)
}

// If the path drops all packets, the device reports a path error. The writes end with that
// error, and the next generation works.
func TestFaultABlackHoleEndsTheWrites(t *testing.T) {
	a, b, from, to, id := twoGuests(t, func(c *Config) { c.Retries = 3 })
	flow := a.stream("b", 1, id, from, to)
	over := lose(t, "100%", "va", "vb")
	why := a.disconnected("b", 1)
	ws := flow.end(false)
	landed := a.cutShort(ws)
	t.Logf("%d of %d writes had landed: %v", landed, len(ws), why)
	if landed == len(ws) {
		t.Error("all writes have landed although the path drops all packets")
	}
	if !strings.Contains(why.Error(), "by the path") {
		t.Errorf("a's disconnect reason is %v, want a path error", why)
	}
	b.disconnected("a", 1)
	flow.same()
	over()
	reconnectAndCopy(a, b, from, to, id)
}

// The RDMA path and the channel both lose all packets. The device would retry for 8 s, but the
// provider's own deadlines end the writes first. The receiver's fence does not need the peer.
func TestFaultFenceCompletesDespiteTotalPacketLoss(t *testing.T) {
	a, b, from, to, id := twoGuests(t, func(c *Config) {
		c.Timeout, c.Retries, c.StallTimeout, c.GoneTimeout = 18, 6, 3*time.Second, 2*time.Second
	})
	flow := a.stream("b", 1, id, from, to)
	over := lose(t, "100%", "va", "vb", "lo")
	b.fence("a", 1)
	fenced := slices.Clone(to.Memory.Bytes())
	why := a.disconnected("b", 1)
	ws := flow.end(false)
	landed := a.cutShort(ws)
	t.Logf("%d of %d writes had landed: %v", landed, len(ws), why)
	if landed == len(ws) {
		t.Error("all writes have landed although the path drops all packets")
	}
	if !strings.Contains(why.Error(), "nothing completed within 3s") {
		t.Errorf("a's disconnect reason is %v, want the provider's own deadline", why)
	}
	flow.same()
	over()
	time.Sleep(200 * time.Millisecond) // give late packets time to arrive
	if !slices.Equal(fenced, to.Memory.Bytes()) {
		t.Error("bytes have landed after the fence")
	}
	reconnectAndCopy(a, b, from, to, id)
}

// The session survives an outage of a third of a second.
func TestFaultSessionSurvivesAShortOutage(t *testing.T) {
	a, b, from, to, id := twoGuests(t, func(c *Config) { c.Timeout = 16 }) // 268 ms, 7 times
	flow := a.stream("b", 1, id, from, to)
	over := lose(t, "100%", "va", "vb")
	time.Sleep(300 * time.Millisecond)
	over()
	ws := flow.end(true)
	a.land(ws)
	flow.same()
	last := a.all(2, id, from, to, 16)
	a.post("b", 1, last)
	a.land(last)
	a.same(last, from, to)
	a.close()
	b.close()
}

// All writes land despite 1 % packet loss in both directions.
func TestFaultLostPacketsAreSentAgain(t *testing.T) {
	a, b, from, to, id := twoGuests(t, nil)
	lose(t, "1%", "va", "vb")
	ws := a.all(1, id, from, to, 32)
	a.post("b", 1, ws)
	a.land(ws)
	a.same(ws, from, to)
	a.close()
	b.close()
}
