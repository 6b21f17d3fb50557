package tcp

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"kvferry/tests/support/efatest"
	"kvferry/tests/support/freeze"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// peerVariable makes the test's process play B, on the host with that sysfs.
const peerVariable = "KVFERRY_TEST_EFA_PEER"

// side is one process's half of a world. Both halves give their ring and their grant the same IDs.
type side struct {
	*rdmatest.Node
	ring  rdmatest.Region
	write *rdma.Write // of the whole ring
}

func newSide(w *rdmatest.World, n *rdmatest.Node) side {
	ring := w.Register(n, heldBytes)
	return side{n, ring, w.Write(1, w.Grant(n, rdmatest.Whole(ring)), rdmatest.Contiguous(ring, 0, ring, 0, heldBytes))}
}

// playPeer prints its endpoint, and then answers commands.
func playPeer(t *testing.T, sysfs string) {
	unused := listen(t, Config{})
	w := rdmatest.NewWorld(t, unused, ringed{listenEFA(t, sysfs, Config{}), t, unused})
	b := newSide(w, w.B)
	b.ring.Fill(owned)
	if err := b.Connect(1, w.A); err != nil {
		t.Fatal(err)
	}
	fmt.Printf("%s\n", b.P.Endpoint())
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		switch commands.Text() {
		case "write":
			b.Post(1, b.write)
		case "count":
			until(t, "a late read lands", func() bool { return has(b.ring, reused) })
			time.Sleep(mistakeTime)
			fmt.Println(len(eventsOf[rdma.Arrived](b.Seen())))
		}
	}
}

// farPair is A in this process, connected to B in another.
type farPair struct {
	side
	hostA, hostB *efatest.Host
	peer         *os.Process
	commands     io.Writer
	answers      *bufio.Scanner
}

func newFarPair(t *testing.T, f *efatest.Fabric) *farPair {
	p := &farPair{hostA: f.Small(), hostB: f.Small()}
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestEFAWithAPeerThatIsKilledOrStopped$")
	child.Env = append(p.hostB.Environ(), peerVariable+"="+p.hostB.Sysfs)
	commands, errIn := child.StdinPipe()
	answers, errOut := child.StdoutPipe()
	if err := errors.Join(errIn, errOut, child.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = child.Wait() })
	p.peer = child.Process
	p.commands = commands
	p.answers = bufio.NewScanner(answers)
	unused := listen(t, Config{})
	w := rdmatest.NewWorld(t, ringed{listenEFA(t, p.hostA.Sysfs, Config{}), t, unused}, unused)
	t.Cleanup(w.Close)
	p.side = newSide(w, w.A)
	if err := p.P.Connect(rdma.Connection{Session: p.Session(1), Self: "a", Dial: true, Endpoint: []byte(p.answer())}); err != nil {
		t.Fatal(err)
	}
	firstOf[rdma.Connected](p.Node)
	return p
}

func (p *farPair) answer() string {
	p.answers.Scan()
	return p.answers.Text()
}

func (p *farPair) holdIncoming(t *testing.T) {
	p.hostB.HoldAfter(1)
	fmt.Fprintln(p.commands, "write")
	until(t, "a read has begun", func() bool { return has(p.ring, owned) })
}

func (p *farPair) holdOutgoing(t *testing.T) {
	p.hostA.Hold()
	p.Post(1, p.write)
	until(t, "a read has begun", func() bool { return p.hostB.Counters().OpenReads > 0 })
}

func TestEFAWithAPeerThatIsKilledOrStopped(t *testing.T) {
	if sysfs := os.Getenv(peerVariable); sysfs != "" {
		playPeer(t, sysfs)
		return
	}
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		t.Run("killed sender", func(t *testing.T) {
			p := newFarPair(t, f)
			p.holdIncoming(t)
			_ = p.peer.Kill()
			firstOf[rdma.Disconnected](p.Node)
			p.Revoke(p.write.Grant)
			wantNoLanding(t, p.hostB, p.ring)
			wantNoArrival(t, p.Node, p.write.Grant)
		})
		t.Run("stopped sender", func(t *testing.T) { // its cards still answer, but it cannot vouch
			p := newFarPair(t, f)
			p.holdIncoming(t)
			freeze.Process(t, p.peer.Pid)
			p.hostB.Release()
			until(t, "the read ends", func() bool { return !has(p.ring, 0) })
			p.Revoke(p.write.Grant)
			_ = p.peer.Signal(syscall.SIGCONT)
			wantNoLanding(t, p.hostB, p.ring)
			wantNoArrival(t, p.Node, p.write.Grant)
		})
		t.Run("killed receiver", func(t *testing.T) {
			p := newFarPair(t, f)
			p.holdOutgoing(t)
			_ = p.peer.Kill()
			if ev := firstOf[rdma.Completed](p.Node); ev.Outcome != rdma.Unknown {
				t.Errorf("got %+v, want an unknown outcome", ev)
			}
		})
		t.Run("stopped receiver", func(t *testing.T) {
			p := newFarPair(t, f)
			p.holdOutgoing(t)
			freeze.Process(t, p.peer.Pid)
			p.P.Quiesce(1)
			firstOf[rdma.Quiesced](p.Node)
			p.ring.Fill(reused)
			p.hostA.Release()
			_ = p.peer.Signal(syscall.SIGCONT)
			fmt.Fprintln(p.commands, "count")
			if got := p.answer(); got != "0" {
				t.Errorf("arrivals: got %q, want 0", got)
			}
		})
	})
}
