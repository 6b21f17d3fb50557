package socket

import (
	"bytes"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"kvferry/tests/support/extent"
	"kvferry/tests/support/freeze"
)

// restart starts a new node with the same name and socket, as a supervisor would.
func (n *nodeProcess) restart(join *nodeProcess) *nodeProcess {
	n.t.Helper()
	c := n.nodeConfig
	c.Join = []string{join.gossip}
	return runNodeProcess(n.t, c)
}

func TestDecodeHasItsPagesBackWhenPrefillsNodeDies(t *testing.T) {
	extent.Long(t, "4 nodes die")
	p := startNode(t, "p")
	d := startNode(t, "d", p)
	a, b := startEngine(t, p, prefill, "p0"), startEngine(t, d, decode, "d0")
	for i := range 4 {
		a.paired(b.Instance)
		b.paired(a.Instance)
		r := newRoom(a, b, all(a, i%2 == 0), all(b, i%2 == 1))
		r.open()
		r.receive()
		r.half()
		r.last()
		time.Sleep(time.Duration(i) * 2 * time.Millisecond)
		p.kill()
		end := b.ended(r.received)
		t.Logf("decode: %+v", end)
		if end.complete {
			r.arrived()
		}
		p = p.restart(d)
		b.forget()
		a.forget()
		a.attach()
	}
	a.paired(b.Instance)
	b.paired(a.Instance)
	newRoom(a, b, all(a, true), all(b, false)).transfer()
	p.close()
	d.close()
}

// Decode's node dies while prefill's node copies directly into the decode engine's memory. Some
// rounds also suspend prefill's node. Decode's new node announces prefill's node to the engine
// only after the copies have ended. From then on nothing writes to the pages.
func TestPagesAreQuietWhenTheCopyingProcessIsAnnouncedAgain(t *testing.T) {
	extent.Long(t, "5 nodes die, each at another moment of a copy")
	p := startNode(t, "p")
	d := startNode(t, "d", p)
	a, b := startEngine(t, p, prefill, "p0"), startEngine(t, d, decode, "d0")
	rng := rand.New(rand.NewPCG(1, 2))
	for i := range 5 {
		a.paired(b.Instance)
		b.paired(a.Instance)
		b.await("process that may copy", func(k *observed) bool { return len(k.shared) == 1 })
		r := newRoom(a, b, all(a, i%2 == 0), all(b, i%2 == 1))
		r.open()
		r.receive()
		r.half()
		r.last()
		time.Sleep(time.Duration(rng.IntN(8000)) * time.Microsecond)
		stop := i%2 == 1
		if stop {
			freeze.Process(t, p.cmd.Process.Pid)
		}
		d.kill()
		d = d.restart(p)
		b.forget()
		a.forget()
		b.attach()
		if stop {
			time.Sleep(200 * time.Millisecond)
			b.mu.Lock()
			if n := len(b.shared); n > 0 {
				t.Errorf("round %d: the node announced a suspended process, which may be mid-copy", i)
			}
			b.mu.Unlock()
			p.signal(syscall.SIGCONT)
		}
		b.await("process that copied", func(k *observed) bool { return len(k.shared) == 1 })
		for n := range b.memory.Bytes() {
			b.memory.Bytes()[n] = 0xA5
		}
		time.Sleep(20 * time.Millisecond)
		if n := len(b.memory.Bytes()) - bytes.Count(b.memory.Bytes(), []byte{0xA5}); n > 0 {
			t.Fatalf("round %d: %d bytes were written after the pages were quiet", i, n)
		}
	}
	a.paired(b.Instance)
	b.paired(a.Instance)
	newRoom(a, b, all(a, true), all(b, false)).transfer()
	p.close()
	d.close()
}
