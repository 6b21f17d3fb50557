package socket_test

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"kvferry/engine"
	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/node/socket/api"
	"kvferry/node/socket/client"
	"kvferry/transport/rdma"
)

// withLinks gives an engine a ring, and a GPU with a link.
func withLinks(t testing.TB, a client.Attach) client.Attach {
	a.Memory, a.SlotBytes = []*rdma.Memory{newMemory(t, 8192)}, 4096
	a.Links = &messages.GpuLinks{Id: []byte{1}, Linked: [][]byte{{1}, {2}}, Domain: []byte("rack"), Unknown: "nothing"}
	return a
}

// gpu is an engine with links, at a node of its own.
type gpu struct {
	t       *testing.T
	client  *client.Client
	node    *attached
	notices <-chan engine.Notice
	lent    chan *os.File
}

func newGPU(t *testing.T, a client.Attach) *gpu {
	h, g := newHost(), &gpu{t: t, lent: make(chan *os.File, 1)}
	path, s := listen(t, h)
	a = withLinks(t, a)
	a.Lent = func(f *os.File) { g.lent <- f }
	g.client, g.notices = dial(t, path, a)
	if g.node = take(t, h.engines, "engine"); !proto.Equal(g.node.Links, a.Links) {
		t.Errorf("got the links %v, want %v", g.node.Links, a.Links)
	}
	t.Cleanup(func() {
		g.client.Close()
		take(t, g.node.detached, "end of the engine")
		g.node.quiet()
		closeServer(t, s)
	})
	return g
}

// tell requires that a notice reaches the engine, and returns it as it has arrived.
func tell[N engine.Notice](g *gpu, n N) N {
	g.t.Helper()
	g.node.notify(n)
	return take(g.t, g.notices, "notice").(N)
}

// send sends a call, with a file unless that is nil.
func (g *gpu) send(c engine.Call, file *os.File) {
	g.t.Helper()
	if err := g.client.SendFile(c, file); err != nil {
		g.t.Fatal(err)
	}
}

func (g *gpu) mapped() engine.Mapped {
	g.t.Helper()
	return take(g.t, g.node.calls, "mapped").(engine.Mapped)
}

func anOutbox() *messages.Outbox {
	return &messages.Outbox{Name: bytes.Repeat([]byte{7}, 32), Bytes: 12288, Slots: 2}
}

// export makes an outbox with a descriptor, and returns what the node describes to its peers.
func (g *gpu) export(id uint64, file *os.File) *messages.Outbox {
	g.t.Helper()
	tell(g, engine.Map{ID: id})
	g.send(engine.Mapped{ID: id, Outbox: anOutbox()}, file)
	m := g.mapped()
	if m.ID != id || m.Error != "" {
		g.t.Fatalf("got %+v, want outbox %d", m, id)
	}
	return m.Outbox
}

// cannotBorrow requires that the node answers a Map itself.
func (g *gpu) cannotBorrow(o *messages.Outbox, why string) {
	g.t.Helper()
	g.node.notify(engine.Map{ID: 9, Outbox: o})
	if m := g.mapped(); m.ID != 9 || !strings.Contains(m.Error, "its node got no descriptor") || !strings.Contains(m.Error, why) {
		g.t.Errorf("got %+v, want %q", m, why)
	}
	tell(g, engine.Unmap{ID: 1}) // no Map comes first
}

// exported returns a pipe's writing end, in place of a driver's descriptor. closed waits until no copy of it is open or in flight.
func exported(t *testing.T) (file *os.File, closed func() (written string)) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close(); w.Close() })
	return w, func() string {
		t.Helper()
		_ = r.SetReadDeadline(time.Now().Add(patience))
		b, err := io.ReadAll(r)
		if err != nil {
			t.Fatalf("the descriptor is still open: %v", err)
		}
		return string(b)
	}
}

// awaitLenderClosed waits until an outbox's address refuses connections. Its descriptor may close a moment earlier.
func awaitLenderClosed(t *testing.T, o *messages.Outbox) {
	t.Helper()
	eventually(t, "the lender's address refuses connections", func() bool {
		conn, err := net.Dial("unix", socket.LenderAt(o.GetSocket()))
		if err == nil {
			conn.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	})
}

func TestADescriptorReachesEachDecodeEngineUntilItsOutboxEnds(t *testing.T) {
	for name, end := range map[string]func(*gpu){
		"unmap":  func(p *gpu) { tell(p, engine.Unmap{ID: 5}) },
		"close":  func(p *gpu) { p.client.Close() },
		"broken": func(p *gpu) { p.node.notify(engine.Broken{Why: "the node has detached it"}) },
	} {
		t.Run(name, func(t *testing.T) {
			p, d := newGPU(t, prefillEngine(t)), newGPU(t, decodeEngine(t))
			file, closed := exported(t)
			o := p.export(5, file)
			for id := range uint64(2) {
				if m := tell(d, engine.Map{ID: id, Outbox: o}); m.ID != id || !proto.Equal(m.Outbox, anOutbox()) {
					t.Errorf("got %+v, want Map %d of %v", m, id, anOutbox())
				}
				lent := take(t, d.lent, "descriptor")
				if _, err := lent.WriteString("x"); errors.Join(err, lent.Close()) != nil {
					t.Fatal(err)
				}
				d.send(engine.Mapped{ID: id}, nil)
				if m := d.mapped(); m != (engine.Mapped{ID: id}) {
					t.Errorf("got %+v, want Mapped %d", m, id)
				}
			}
			end(p)
			if got := closed(); got != "xx" {
				t.Errorf("got %q through the descriptor, want xx", got)
			}
			awaitLenderClosed(t, o)
			d.cannotBorrow(o, "connection refused")
		})
	}
}

func TestAHandleNeedsNoDescriptor(t *testing.T) {
	p, d, want := newGPU(t, prefillEngine(t)), newGPU(t, decodeEngine(t)), anOutbox()
	want.Handle, want.Fabric, want.Kept = []byte("handle"), true, true
	if m := tell(p, engine.Map{ID: 1, Fabric: true}); m != (engine.Map{ID: 1, Fabric: true}) {
		t.Errorf("got %+v, want a Map for a fabric handle", m)
	}
	p.send(engine.Mapped{ID: 1, Outbox: want}, nil)
	made := p.mapped().Outbox
	if m := tell(d, engine.Map{ID: 2, Outbox: made}); !proto.Equal(made, want) || !proto.Equal(m.Outbox, want) || len(d.lent) > 0 {
		t.Errorf("got %v, then %v with %d descriptors, want %v", made, m.Outbox, len(d.lent), want)
	}
	if o := tell(d, engine.Order{ID: 3, Outbox: 2}); o.Outbox != 2 {
		t.Errorf("got %+v, want outbox 2", o)
	}
}

func TestAnOutboxWithoutHandleAndDescriptorIsUnmapped(t *testing.T) {
	p := newGPU(t, prefillEngine(t))
	tell(p, engine.Map{ID: 1})
	p.send(engine.Mapped{ID: 1, Outbox: anOutbox()}, nil)
	if m, want := p.mapped(), "got 0 descriptors and no handle"; !strings.Contains(m.Error, want) {
		t.Errorf("got %+v, want %q", m, want)
	}
	if got := take(t, p.notices, "unmap"); got != (engine.Unmap{ID: 1}) {
		t.Errorf("got %+v, want Unmap 1", got)
	}
}

func TestADescriptorThatNobodyNeedsIsClosed(t *testing.T) {
	p, withHandle := newGPU(t, prefillEngine(t)), anOutbox()
	withHandle.Handle = []byte("handle")
	tell(p, engine.Map{ID: 1})
	tell(p, engine.Map{ID: 2})
	for _, m := range []engine.Mapped{
		{ID: 1, Outbox: withHandle},
		{ID: 1, Outbox: anOutbox()}, // a second answer
		{ID: 2, Outbox: anOutbox(), Error: "error 801"},
		{ID: 3, Outbox: anOutbox()}, // to no Map
	} {
		file, closed := exported(t)
		p.send(m, file)
		if got := p.mapped(); got.Error != m.Error || len(got.Outbox.GetSocket()) > 0 {
			t.Errorf("got %+v for %+v", got, m)
		}
		closed()
	}
}

func TestADescriptorWithAnotherCallEndsTheConnection(t *testing.T) {
	p := newGPU(t, prefillEngine(t))
	file, closed := exported(t)
	p.send(engine.Done{Orders: []uint64{1}}, file)
	take(t, p.client.Done(), "end of the connection")
	if err, want := p.client.Err(), "got descriptors, want them only with attach and mapped"; !strings.Contains(err.Error(), want) || len(p.node.calls) > 0 {
		t.Errorf("got %v and %d calls, want %q and none", err, len(p.node.calls), want)
	}
	closed()
}

// fakeLender returns an outbox, and listens at the address for its secret. That is unique, since all tests share the abstract namespace.
func fakeLender(t *testing.T) (*messages.Outbox, *net.UnixListener) {
	o := anOutbox()
	o.Socket = []byte(rand.Text()[:16])
	return o, listenAt(t, socket.LenderAt(o.Socket))
}

func listenAt(t *testing.T, address string) *net.UnixListener {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: address, Net: "unix"})
	if err != nil {
		t.Error(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// answer gives files to the first that connects, once it has sent some bytes.
func answer(l *net.UnixListener, awaited int, files ...*os.File) {
	if conn, err := l.AcceptUnix(); err == nil {
		_, _ = io.ReadFull(conn, make([]byte, awaited))
		_ = socket.WriteFrame(conn, &api.Outbox{}, files...) // the borrower may have left
		conn.Close()
	}
	for _, f := range files {
		f.Close()
	}
}

func TestALenderThatGivesNotOneDescriptorFailsTheMap(t *testing.T) {
	d := newGPU(t, decodeEngine(t))
	d.cannotBorrow(anOutbox(), "socket of the outbox: got 0 bytes, want 16")
	o, l := fakeLender(t)
	go answer(l, len(o.Socket))
	d.cannotBorrow(o, "got no descriptor, want one")
	file, closed := exported(t)
	go answer(l, len(o.Socket), file, file)
	d.cannotBorrow(o, "want at most 1")
	closed()
}

func TestADescriptorPassesOnlyBetweenProcessesOfOneUser(t *testing.T) {
	const other = 60003
	var o *messages.Outbox
	var l *net.UnixListener
	asOtherUser(t, other, other, func() { o, l = fakeLender(t) })
	file, closed := exported(t)
	go answer(l, len(o.Socket), file)
	newGPU(t, decodeEngine(t)).cannotBorrow(o, "got a process of user 60001")
	closed()

	file, _ = exported(t)
	o = newGPU(t, prefillEngine(t)).export(1, file)
	var conn net.Conn
	var err error
	if asOtherUser(t, other, other, func() { conn, err = net.Dial("unix", socket.LenderAt(o.Socket)) }); err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, _ = conn.Write(o.Socket) // the lender may have closed the connection
	if files, err := socket.NewFrameReader(conn.(*net.UnixConn), 0).Read(&api.Outbox{}, 1); !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("another user got %d descriptors and %v, want the end of the connection", len(files), err)
	}
}

func TestInvalidLinksAreRefusedByName(t *testing.T) {
	path, s := listen(t, newHost())
	long := make([]byte, 33)
	for want, links := range map[string]*messages.GpuLinks{
		"ring.links.id: bytes is 33, want at most 32":         {Id: long},
		"ring.links.domain: bytes is 33, want at most 32":     {Domain: long},
		"ring.links.linked is 65, want at most 64":            {Linked: make([][]byte, 65)},
		"ring.links.linked[0] is 0 bytes long, want 1 to 32":  {Linked: [][]byte{nil}},
		"ring.links.linked[1] is 33 bytes long, want 1 to 32": {Linked: [][]byte{{1}, long}},
	} {
		a := withLinks(t, prefillEngine(t))
		a.Links = links
		if got := refusal(t, path, a); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	closeServer(t, s)
}

// exportInHost makes an outbox in host memory, and returns the Map that a decode node makes of it.
func (g *gpu) exportInHost(id uint64, file *os.File) engine.Map {
	g.t.Helper()
	tell(g, engine.Map{ID: id, Host: true})
	g.send(engine.Mapped{ID: id, Outbox: anOutbox()}, file)
	return engine.Map{ID: 9, Outbox: g.mapped().Outbox, Host: true}
}

func stranger(t *testing.T, address string) *net.UnixConn {
	t.Helper()
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: address, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func TestOnlyTheSecretOpensAnOutbox(t *testing.T) {
	p := newGPU(t, prefillEngine(t))
	t.Run("on a GPU", func(t *testing.T) {
		file, _ := exported(t)
		checkGuarded(t, p.export(1, file).GetSocket())
	})
	t.Run("in host memory", func(t *testing.T) {
		file, _ := exported(t)
		checkGuarded(t, p.exportInHost(2, file).Outbox.GetSocket())
	})
}

// checkGuarded checks that the list of sockets does not show a secret, and that its lender gives nothing for anything else.
func checkGuarded(t *testing.T, secret []byte) {
	address := socket.LenderAt(secret)
	listed, err := os.ReadFile("/proc/net/unix")
	if err != nil || !bytes.Contains(listed, []byte(address)) || bytes.Contains(listed, []byte(hex.EncodeToString(secret))) {
		t.Errorf("got %v, or a list of sockets that lacks %s or shows the secret", err, address)
	}
	hash := sha256.Sum256(secret)
	for _, guess := range [][]byte{nil, secret[:len(secret)-1], make([]byte, len(secret)), hash[:len(secret)]} {
		conn := stranger(t, address)
		if _, err := conn.Write(guess); errors.Join(err, conn.CloseWrite()) != nil {
			t.Fatal(err)
		}
		if files, err := socket.NewFrameReader(conn, 0).Read(&api.Outbox{}, 1); !errors.Is(err, io.EOF) {
			t.Errorf("%x got %d descriptors and %v, want the end of the connection", guess, len(files), err)
		}
	}
}

func TestSilentStrangersKeepNoOutboxFromDecodeAndNoneAlive(t *testing.T) {
	p, d := newGPU(t, prefillEngine(t)), newGPU(t, decodeEngine(t))
	file, closed := exported(t)
	m := p.exportInHost(1, file)
	connected := time.Now()
	for range 20 { // one after another, they would outlast the borrower's limit
		stranger(t, socket.LenderAt(m.Outbox.GetSocket()))
	}
	tell(d, m)
	take(t, d.lent, "descriptor").Close()
	tell(p, engine.Unmap{ID: 1})
	closed()
	if waited := time.Since(connected); waited >= socket.BorrowWait {
		t.Errorf("the descriptor was open for %v, want it closed before the silent connections time out", waited)
	}

	awaitLenderClosed(t, m.Outbox)
	d.node.notify(m)
	if got := d.mapped().Error; !strings.Contains(got, "connection refused") || strings.Contains(got, hex.EncodeToString(m.Outbox.GetSocket())) {
		t.Errorf("got %q, want a refusal without the secret", got)
	}
}
