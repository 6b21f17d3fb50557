//go:build cgo && linux && !kvferry_portable

package verbs

import (
	"fmt"
	"os/exec"
	"slices"
	"testing"
	"time"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// If one of two rails fails during writes, the other takes over. The rail is used again when it
// returns.
func TestFaultRailFailsOverOnLocalLinkLoss(t *testing.T) {
	testRailFailover(t, func() (restore func()) { return cutLink(t, "vc") })
}

func TestFaultRailFailsOverOnRemoteLinkLoss(t *testing.T) {
	testRailFailover(t, func() (restore func()) { return cutLink(t, "vd") })
}

func TestFaultRailFailsOverOnTotalPacketLoss(t *testing.T) {
	testRailFailover(t, func() (over func()) { return lose(t, "100%", "vc", "vd") })
}

func testRailFailover(t *testing.T, fail func() (restore func())) {
	a, b, from, to, id := twoRails(t)
	flow := a.stream("b", 1, id, from, to)
	restore := fail()
	stripes(a, b, 2)
	a.land(flow.end(true)) // stop now, before later writes hide a lost one
	flow.same()
	flow = a.stream("b", 1, id, from, to)
	restore()
	stripes(a, b, 4)
	a.land(flow.end(true))
	flow.same()
	a.await("two new stripes of the rail carry writes", func() bool {
		ws := a.all(3, id, from, to, 32) // enough to use every stripe
		a.post("b", 1, ws)
		a.land(ws)
		n := 0
		for _, number := range a.stripesOf("rxec") { // stripe numbers have changed during the outage
			if number > 4 && a.uses(number) {
				n++
			}
		}
		return n == 2
	})
	a.close()
	b.close()
}

// If one rail's devices are removed, all writes land over the other rail. The kernel completes
// the removal when the providers close.
func TestFaultRailFailsOverOnDeviceRemoval(t *testing.T) {
	a, b, from, to, id := twoRails(t)
	flow := a.stream("b", 1, id, from, to)
	removal := exec.Command("/bin/ip", "link", "del", "vc")
	if err := removal.Start(); err != nil {
		t.Fatal(err)
	}
	removed := make(chan error, 1)
	go func() { removed <- removal.Wait() }()
	t.Cleanup(func() {
		a.close()
		b.close()
		select {
		case err := <-removed:
			if err != nil {
				t.Error(err)
			}
			wire(t, "vc")
		case <-time.After(guestBound):
			t.Errorf("the devices are not removed within %s after their providers closed", guestBound)
		}
	})
	stripes(a, b, 2)
	a.land(flow.end(true))
	flow.same()
}

// twoRails connects a and b over two rails with two stripes each, and uses every stripe once.
func twoRails(t *testing.T) (a, b *guest, from, to rdmatest.Region, id rdma.GrantID) {
	t.Helper()
	inGuest(t)
	a, b = listenGuest(t, "a", guestConfig("a", "rxea", "rxec")), listenGuest(t, "b", guestConfig("b", "rxeb", "rxed"))
	from, to = a.memory(faultBytes), b.memory(faultBytes)
	rdmatest.Randomize(from, 11)
	id = b.grant("a", to)
	a.join(b, 1)
	a.await("all stripes carry writes", func() bool {
		ws := a.all(3, id, from, to, 32)
		a.post("b", 1, ws)
		a.land(ws)
		return a.uses(1) && a.uses(2) && a.uses(3) && a.uses(4)
	})
	clear(to.Memory.Bytes())
	return a, b, from, to, id
}

// stripes waits until both sides have n live stripes.
func stripes(a, b *guest, n int) {
	a.t.Helper()
	a.await(fmt.Sprintf("%d stripes are live", n), func() bool { return live(a.p, "b") == n && live(b.p, "a") == n })
}

// stripesOf returns the numbers of a device's live stripes.
func (g *guest) stripesOf(device string) (numbers []uint32) {
	g.p.mu.Lock()
	defer g.p.mu.Unlock()
	for _, st := range g.p.core.Sessions["b"].stripes {
		if st.live && st.card.device == device {
			numbers = append(numbers, st.number)
		}
	}
	return numbers
}

// uses reports whether a chunk has landed over the stripe.
func (g *guest) uses(stripe uint32) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, c := range g.ended {
		if slices.ContainsFunc(c.Arrivals, func(x rdma.Arrival) bool { return x.Stripe == stripe }) {
			return true
		}
	}
	return false
}
