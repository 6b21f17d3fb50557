package tcp

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/tests/support/extent"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

func TestStripesFollowRanksUnlessASideFixesThem(t *testing.T) {
	auto, released := widthOf(0), width{}
	for _, c := range []struct {
		ranks            int
		dialer, listener width
		stripes          int
		grows            bool
	}{
		{1, auto, auto, 4, true},
		{2, auto, auto, 8, true},
		{7, auto, auto, 28, true},
		{8, auto, auto, 32, false},
		{72, auto, auto, 32, false},
		{8, auto, released, 4, false},
		{8, widthOf(4), auto, 4, false},
		{8, auto, widthOf(4), 4, false},
		{1, auto, widthOf(64), 64, false},
		{8, auto, widthOf(1), 4, false},
		{8, widthOf(2), widthOf(16), 2, false},
		{1, auto, width{255, 255}, 64, false},
	} {
		if stripes, grows := stripesFor(c.ranks, c.dialer, c.listener); stripes != c.stripes || grows != c.grows {
			t.Errorf("%+v: got %d, %v", c, stripes, grows)
		}
	}
}

// With whole frames, 8 MiB would reach only two of the connections.
func TestAWriteSpreadsOverAWideSession(t *testing.T) {
	for connections, want := range map[int]uint64{1: 4 << 20, 4: 4 << 20, 8: 2 << 20, 32: 1 << 20} {
		x := newFakePeer(t, listen(t, Config{Connections: connections}), "b")
		x.post(1, 5, 8<<20)
		heads := make(chan [headBytes]byte, connections)
		for _, c := range x.conns {
			go func() {
				var raw [headBytes]byte
				_, _ = io.ReadFull(c, raw[:]) // a stripe without a frame ends with the test
				heads <- raw
			}()
		}
		for range min(connections, int(4<<20/want)) { // a window has two frames
			raw := <-heads
			if h := must(parseHead(raw[:])); h.payload != want {
				t.Fatalf("%d connections: got a frame of %d bytes, want %d", connections, h.payload, want)
			}
		}
	}
}

// widenNow widens a session, if it exists, without waiting for traffic.
func widenNow(p *Provider, id rdma.SessionID, ranks int) {
	p.Widen(id, ranks)
	p.mu.Lock()
	s := p.core.Sessions[id.Peer]
	p.mu.Unlock()
	if s != nil {
		s.carry(widenBytes)
	}
}

// widening widens each session as its first writes begin, so that stripes join during whatever a test does next.
type widening struct {
	*Provider
	peer *Provider
}

func (w widening) Post(s rdma.SessionID, ws []*rdma.Write) error {
	widenNow(w.Provider, s, 8)
	widenNow(w.peer, rdma.SessionID{Peer: "b", Generation: s.Generation}, 8) // only a dials
	return w.Provider.Post(s, ws)
}

// Poll leaves out refused connections, because a fence may cut a stripe off in its handshake.
func (w widening) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	n, err := w.Provider.Poll(ctx, evs)
	return len(slices.DeleteFunc(evs[:n], func(ev rdma.Event) bool {
		stale, ok := ev.(rdma.Stale)
		return is[rdma.NotWidened](ev) || ok && strings.Contains(stale.Reason, "connection refused")
	})), err
}

func TestContractWhileSessionsWiden(t *testing.T) {
	extent.Rare(t, "repeats the contract")
	rdmatest.Run(t, func(t *testing.T) (rdma.Provider, rdma.Provider) {
		c := Config{FrameBytes: 100_000}
		a, b := listen(t, c), listen(t, c)
		return widening{a, b}, widening{b, a}
	})
}

// awaitStripes waits until the session with a peer has n stripes.
func awaitStripes(t *testing.T, p *Provider, peer string, n int) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
		p.mu.Lock()
		s := p.core.Sessions[peer]
		got := len(s.conns)
		p.mu.Unlock()
		if got == n {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("got %d stripes, want %d", got, n)
		}
	}
}

// moveExactly copies a region from one node to the other.
func moveExactly(t *testing.T, w *rdmatest.World, number uint64, from, to *rdmatest.Node) {
	t.Helper()
	const size = widenBytes / 4
	source, target := w.Register(from, size), w.Register(to, size)
	rdmatest.Randomize(source, number)
	from.MustArrive(number, w.Write(1, w.Grant(to, rdmatest.Whole(target)), rdmatest.Contiguous(source, 0, target, 0, size)))
	if !bytes.Equal(source.Memory.Bytes(), target.Memory.Bytes()) {
		t.Error("the bytes differ")
	}
}

func TestASessionWidensOnceItIsBusyInEitherDirection(t *testing.T) {
	for _, dialerSends := range []bool{true, false} {
		a := listen(t, Config{})
		w := newFixture(t, a, listen(t, Config{}))
		number, from, to := w.Connect(), w.A, w.B
		if !dialerSends {
			from, to = to, from
		}
		a.Widen(w.A.Session(number), 8)
		for range 4 {
			awaitStripes(t, a, "b", 4)
			moveExactly(t, w, number, from, to)
		}
		awaitStripes(t, a, "b", 32)
	}
}

func TestAWidenedSessionCarriesBothDirections(t *testing.T) {
	for name, secure := range map[string]*TLS{"plain": nil, "TLS": fixed(member())} {
		t.Run(name, func(t *testing.T) {
			c := Config{FrameBytes: frameBytesMin, TLS: secure}
			a, b := listen(t, c), listen(t, c)
			w := newFixture(t, a, b)
			number := w.Connect()
			if b.Widen(w.B.Session(number), 2) || a.Widen(w.A.Session(number+1), 2) {
				t.Error("a listener's session grows, or an unknown one")
			}
			for _, step := range []struct{ ranks, stripes int }{{1, 4}, {3, 12}, {2, 12}, {9, 32}} {
				widenNow(a, w.A.Session(number), step.ranks)
				awaitStripes(t, a, "b", step.stripes)
				awaitStripes(t, b, "a", step.stripes)
			}
			moveExactly(t, w, number, w.A, w.B)
			moveExactly(t, w, number, w.B, w.A)
		})
	}
}

// The first stripe has a full window, so the write's other frame must take the new stripe.
func TestAWriteThatIsUnderWayUsesANewStripeAndCountsItsArrivals(t *testing.T) {
	p := listen(t, Config{Connections: 1, FrameBytes: frameBytesMin, WindowBytes: frameBytesMin})
	x := newFakePeer(t, p, "b")
	x.post(1, 5, 2*frameBytesMin)
	readFrame(t, x.conns[0])
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	near, far := must(net.Dial("tcp", l.Addr().String())), must(l.Accept())
	defer far.Close()
	p.mu.Lock()
	err := p.core.Sessions["b"].appendLocked(stream{sock: near.(*net.TCPConn)})
	p.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	readFrame(t, far)
	var ack [headBytes]byte
	(&head{kind: kindAck, status: statusLanded, number: 1}).encode(ack[:])
	must(far.Write(ack[:]))
	must(x.conns[0].Write(ack[:]))
	want := []rdma.Arrival{{Stripe: 0, Count: 1}, {Stripe: 1, Count: 1}}
	if c := awaitEvent[rdma.Completed](t, p); c.Outcome != rdma.Landed || !slices.Equal(c.Arrivals, want) {
		t.Errorf("got %+v, want landed with %v", c, want)
	}
}

func TestAStripeThatCannotConnectFailsNothingAndIsNotTriedAgainInItsSession(t *testing.T) {
	var current atomic.Pointer[tls.Config]
	current.Store(member())
	a := listen(t, Config{TLS: &TLS{Server: current.Load, Client: current.Load}, DialTimeout: time.Second})
	w := newFixture(t, a, listen(t, Config{TLS: fixed(member())}))
	number := w.Connect()
	current.Store(identity(clusterCA, "127.0.0.1", -time.Minute))
	widenNow(a, w.A.Session(number), 2)
	moveExactly(t, w, number, w.A, w.B)
	if err := firstEvent[rdma.NotWidened](w.A).Err; !strings.Contains(err.Error(), "stripe 4") {
		t.Errorf("got %q, want an error about stripe 4", err)
	}
	current.Store(member())
	widenNow(a, w.A.Session(number), 8)
	moveExactly(t, w, number, w.B, w.A)
	time.Sleep(200 * time.Millisecond)
	awaitStripes(t, a, "b", 4)
	awaitExtras(t, a, 0)
}

// The listener may send on a stripe as soon as it has written the welcome, so the dialer must not give that stripe up.
func TestALateWelcomeIsAwaitedAndDelaysNoFence(t *testing.T) {
	p, l := listen(t, Config{HandshakeTimeout: time.Hour}), must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	id := rdma.SessionID{Peer: "b", Generation: rdma.Generation{Number: 1}}
	if err := p.Connect(rdma.Connection{Session: id, Self: "a", Dial: true, Endpoint: []byte(l.Addr().String())}); err != nil {
		t.Fatal(err)
	}
	accept := func() net.Conn {
		c := must(l.Accept())
		t.Cleanup(func() { c.Close() })
		must(readHello(c))
		return c
	}
	welcome := func(c net.Conn) {
		if err := writeWelcome(c, widthOf(0)); err != nil {
			t.Fatal(err)
		}
	}
	for range connectionsPerRank {
		welcome(accept())
	}
	awaitEvent[rdma.Connected](t, p)
	p.config.HandshakeTimeout = 200 * time.Millisecond
	widenNow(p, id, 2)
	late := accept()
	_ = late.SetReadDeadline(time.Now().Add(2 * p.config.HandshakeTimeout))
	if _, err := late.Read(make([]byte, 1)); err == io.EOF {
		t.Fatal("the dialer has closed the stripe")
	}
	welcome(late)
	unanswered := accept()
	p.Fence(id)
	awaitEvent[rdma.Fenced](t, p)
	awaitClosed(t, unanswered)
}

func TestOnlyTheNextStripeJoinsASessionThatIsUp(t *testing.T) {
	p, g := listen(t, Config{Connections: 3}), rdma.Generation{Number: 1}
	if err := p.Connect(rdma.Connection{Session: rdma.SessionID{Peer: "x", Generation: g}, Self: "b"}); err != nil {
		t.Fatal(err)
	}
	next := func(stripe, stripes uint16) hello {
		return hello{from: "x", to: "b", generation: g, stripe: stripe, stripes: stripes}
	}
	must(readWelcome(dialled(t, p, next(0, 1))))
	refusedHello(t, p, "a stripe that exists", next(0, 1))
	refusedHello(t, p, "a gap", next(2, 3))
	refusedHello(t, p, "a stripe that is not the last", next(1, 3))
	must(readWelcome(dialled(t, p, next(1, 2))))
	must(readWelcome(dialled(t, p, next(2, 3))))
	refusedHello(t, p, "more than the setting", next(3, 4))
}
