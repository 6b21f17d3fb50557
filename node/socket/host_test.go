package socket_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/node/socket/client"
	"kvferry/transport/rdma"
)

// patience is how long a test waits for an expected event.
const patience = 60 * time.Second

// host is a fake node whose notifications the test controls.
type host struct {
	engines chan *attached
	fail    error // returned by Attach
}

// attached is an engine of host.
type attached struct {
	*socket.Attachment
	notify   func(engine.Notice)
	calls    chan engine.Call
	detached chan string // the reason
	quiet    func()      // set before the send on detached
}

func newHost() *host { return &host{engines: make(chan *attached, 64)} }

func (h *host) Node() messages.Node { return messages.Node{Name: "n1", Incarnation: 7} }

func (h *host) Gossip() string { return "10.0.0.1:7946" }

func (h *host) Attach(_ context.Context, a *socket.Attachment, notify func(engine.Notice)) (socket.Engine, error) {
	if h.fail != nil {
		return nil, h.fail
	}
	e := &attached{Attachment: a, notify: notify, calls: make(chan engine.Call, 1024), detached: make(chan string, 1)}
	h.engines <- e
	return e, nil
}

func (e *attached) ID() messages.Engine {
	return messages.Engine{Instance: e.Instance, Rank: e.Rank, Incarnation: 9}
}
func (e *attached) Send(c engine.Call) { e.calls <- c }
func (e *attached) End(bool, func())   {}

func (e *attached) Detach(reason string, quiet func()) {
	e.quiet = quiet
	e.detached <- reason
}

// take returns the next value from a channel.
func take[T any](t *testing.T, from <-chan T, what string) T {
	t.Helper()
	select {
	case v := <-from:
		return v
	case <-time.After(patience):
		t.Fatalf("no %s after %s", what, patience)
		panic("unreachable")
	}
}

// listen starts the socket of a host.
func listen(t *testing.T, h socket.Host) (path string, s *socket.Server) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "engines")
	s, err := socket.Listen(path, socket.NoGroup, h, zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	return path, s
}

func closeServer(t *testing.T, s *socket.Server) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		t.Errorf("close: %v", err)
	}
}

// prefillEngine describes a small prefill engine, with state and a window, in new memory.
func prefillEngine(t testing.TB) client.Attach {
	t.Helper()
	d := kv.Deployment{
		Model: kv.Model{ID: "small", Revision: "r1", Components: []kv.Component{
			{Name: "k", Kind: kv.Paged, Layers: []int{0, 1}, Heads: 2, HeadBytes: 64, DType: kv.BF16},
			{Name: "v", Kind: kv.Paged, Layers: []int{0, 1}, Heads: 2, HeadBytes: 64, DType: kv.BF16},
			{Name: "near", Kind: kv.Paged, Layers: []int{2}, Heads: 2, HeadBytes: 64, DType: kv.BF16, Window: 128},
			{Name: "state", Kind: kv.Slot, Layers: []int{3}, Heads: 2, HeadBytes: 64, DType: kv.F32, SlotRows: 3},
		}},
		DP: 1, PP: 1, CP: 1, TP: 1, PageTokens: 16, Slots: 4, Layout: "nhd",
	}
	layout, reasons := d.Instance(32)
	if len(reasons) > 0 {
		t.Fatal(reasons)
	}
	return client.Attach{
		Attachment: socket.Attachment{
			Software: "test 1.0", Role: messages.Role_ROLE_PREFILL, Instance: "p0", Layout: layout,
			Memory:    []*rdma.Memory{newMemory(t, layout.Engines[0].RegionBytes[0])},
			Facts:     []socket.Fact{{Name: "adapter", Value: "none"}, {Name: "rope", Value: "theta 10000"}},
			Addresses: []string{"10.0.0.1:30000", "[::1]:30000"}, ValueBytes: 5, Hashes: true,
		},
		Tell: func(engine.Notice) {},
	}
}

func decodeEngine(t testing.TB) client.Attach {
	a := prefillEngine(t)
	a.Role, a.Instance = messages.Role_ROLE_DECODE, "d0"
	return a
}

func newMemory(t testing.TB, n uint64) *rdma.Memory {
	t.Helper()
	m, err := rdma.NewMemory("engine", n)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m
}

// dial attaches an engine and returns its notifications.
func dial(t *testing.T, path string, a client.Attach) (*client.Client, <-chan engine.Notice) {
	t.Helper()
	notifications := make(chan engine.Notice, 1024)
	a.Tell = func(w engine.Notice) { notifications <- w }
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	c, err := client.Dial(ctx, path, a)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c, notifications
}

// dialWithHandler attaches an engine that has its own Tell function.
func dialWithHandler(t *testing.T, path string, a client.Attach) (*client.Client, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	c, err := client.Dial(ctx, path, a)
	if err == nil {
		t.Cleanup(func() { c.Close() })
	}
	return c, err
}

// stale leaves the socket file of a node that has died.
func stale(t *testing.T, path string) *net.UnixListener {
	t.Helper()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	l.Close()
	return l
}

// refusal attaches an engine that must be refused, and returns the error.
func refusal(t *testing.T, path string, a client.Attach) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	c, err := client.Dial(ctx, path, a)
	if err == nil {
		c.Close()
		t.Fatal("the engine is attached, want it refused")
	}
	return err.Error()
}

// descriptors returns how many files this process has open.
func descriptors(t *testing.T) int {
	t.Helper()
	all, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(all)
}

// mapped counts this process's mappings of memory from newMemory. The engine and the node each have one.
func mapped(t *testing.T) int {
	t.Helper()
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		t.Fatal(err)
	}
	return strings.Count(string(maps), "memfd:kvferry-engine")
}

// eventually waits until a condition holds.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after %s waiting until %s", patience, what)
		}
	}
}

func rawDial(t *testing.T, path string) *net.UnixConn {
	t.Helper()
	conn, err := net.Dial("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn.(*net.UnixConn)
}

func pages(window, first uint64, numbers ...uint32) kv.PoolTable {
	return kv.PoolTable{Window: window, PageTable: kv.PageTable{First: first, Pages: slices.Clone(numbers)}}
}
