package rdmatest

import (
	"bytes"
	"encoding/binary"
	"os"
	"slices"
	"testing"
	"time"

	"go.uber.org/goleak"

	"kvferry/internal/kernel"
	"kvferry/transport/rdma"
)

// eventTimeout is how long the suite waits for an event. It is long enough for emulated
// machines.
const eventTimeout = 90 * time.Second

// closeTimeout is how long a provider may take to close a connection that has ended. It is too short for a time-out to do that.
const closeTimeout = time.Second

// World is a test fixture of two nodes. Its methods fail the test if an expected event is
// missing.
type World struct {
	t       *testing.T
	A, B    *Node // A dials
	grants  uint64
	writes  rdma.WriteID
	memory  []*rdma.Memory
	session uint64 // number of the newest generation
}

// NewWorld returns a fixture that owns the two providers.
func NewWorld(t *testing.T, a, b rdma.Provider) *World {
	w := &World{t: t, A: newNode(t, "a", a), B: newNode(t, "b", b)}
	w.A.peer, w.B.peer = w.B, w.A
	return w
}

// Close closes both providers and unmaps the memory.
func (w *World) Close() {
	w.t.Helper()
	for _, n := range []*Node{w.A, w.B} {
		if err := n.P.Close(); err != nil {
			w.t.Errorf("%s: close: %v", n.name, err)
		}
		n.polled.Wait()
	}
	for _, m := range w.memory {
		if err := m.Close(); err != nil {
			w.t.Error(err)
		}
	}
}

// watchLeaks returns a check that no goroutine or file descriptor has leaked since this call.
func watchLeaks(t *testing.T) (check func()) {
	fds := openFiles(t)
	ignore := goleak.IgnoreCurrent()
	return func() {
		t.Helper()
		goleak.VerifyNone(t, ignore)
		// A listener may only now accept a connection whose dialer has given up.
		after := openFiles(t)
		for end := time.Now().Add(closeTimeout); after > fds && time.Now().Before(end); after = openFiles(t) {
			time.Sleep(time.Millisecond)
		}
		if after > fds {
			t.Errorf("%d file descriptors are open, want at most the initial %d", after, fds)
		}
	}
}

func openFiles(t *testing.T) int {
	dir, err := os.Open(kernel.OpenFiles)
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	names, err := dir.Readdirnames(0) // ReadDir may stat an entry, which fails if it has just been closed
	if err != nil {
		t.Fatal(err)
	}
	return len(names)
}

func count(evs []rdma.Event, is func(rdma.Event) bool) int {
	k := 0
	for _, ev := range evs {
		if is(ev) {
			k++
		}
	}
	return k
}

// Connect connects the next generation, waits for both sides, and returns its number.
func (w *World) Connect() uint64 {
	w.t.Helper()
	w.session++
	number := w.session
	for _, pair := range [][2]*Node{{w.A, w.B}, {w.B, w.A}} {
		if err := pair[0].Connect(number, pair[1]); err != nil {
			w.t.Fatalf("%s: connect: %v", pair[0].name, err)
		}
	}
	w.A.Await("connected", has(rdma.Connected{Session: w.A.Session(number)}))
	w.B.Await("connected", has(rdma.Connected{Session: w.B.Session(number)}))
	return number
}

func has(want rdma.Event) func([]rdma.Event) bool {
	return func(evs []rdma.Event) bool {
		return slices.ContainsFunc(evs, func(ev rdma.Event) bool {
			switch ev.(type) {
			case rdma.Connected, rdma.Revoked:
				return ev == want
			}
			return false
		})
	}
}

// Region is registered memory.
type Region struct {
	*rdma.Memory
	rdma.Descriptor
}

// Register maps and registers size bytes.
func (w *World) Register(n *Node, size uint64) Region {
	w.t.Helper()
	m, err := rdma.NewMemory("rdmatest", size)
	if err != nil {
		w.t.Fatal(err)
	}
	w.memory = append(w.memory, m)
	d, err := n.P.Register(m)
	if err != nil {
		w.t.Fatal(err)
	}
	if d.Bytes != size {
		w.t.Fatalf("the descriptor has %d bytes, want %d", d.Bytes, size)
	}
	return Region{m, d}
}

// Fill sets every byte of the region to b.
func (r Region) Fill(b byte) {
	all := r.Memory.Bytes()
	all[0] = b
	for n := 1; n < len(all); n *= 2 { // copy is much faster than single stores under the race detector
		copy(all[n:], all[:n])
	}
}

// isAll returns the index of the first byte that is not b, or -1.
func isAll(all []byte, b byte) int {
	if bytes.Count(all, []byte{b}) == len(all) {
		return -1
	}
	return slices.IndexFunc(all, func(x byte) bool { return x != b })
}

// noPoison fails the test if r holds a byte that was read from a released source. With efa such bytes may land,
// and its own tests check that they never arrive.
func (w *World) noPoison(r Region) {
	w.t.Helper()
	if w.A.P.Name() == "efa" {
		return
	}
	if i := bytes.IndexByte(r.Memory.Bytes(), poison); i >= 0 {
		w.t.Fatalf("byte %d was read after the source was released", i)
	}
}

func (w *World) grantID() (id rdma.GrantID) {
	w.grants++
	binary.LittleEndian.PutUint64(id[:], w.grants)
	return id
}

// Whole returns a range that covers a whole region.
func Whole(r Region) rdma.Range {
	return rdma.Range{Region: r.Region, Bytes: r.Descriptor.Bytes, Count: [2]uint32{1, 1}, Runs: []rdma.Run{{First: 0, Count: 1, Step: 1}}}
}

// Grant grants ranges of n's memory to the other node.
func (w *World) Grant(n *Node, ranges ...rdma.Range) rdma.GrantID {
	w.t.Helper()
	id := w.grantID()
	if err := n.P.Grant(rdma.Grant{ID: id, Peer: n.Session(0).Peer, Ranges: ranges}); err != nil {
		w.t.Fatal(err)
	}
	return id
}

// Contiguous returns a copy of a single row.
func Contiguous(from Region, fromOffset uint64, to Region, toOffset, bytes uint64) rdma.Copy {
	return rdma.Copy{
		Source: rdma.Place{Region: from.Region, Offset: fromOffset},
		Target: rdma.Place{Region: to.Region, Offset: toOffset},
		Bytes:  bytes, Count: [2]uint32{1, 1}, Runs: []rdma.PairRun{{Count: 1}},
	}
}

// Write returns a write with a new ID.
func (w *World) Write(tag rdma.Tag, g rdma.GrantID, copies ...rdma.Copy) *rdma.Write {
	w.writes++
	return &rdma.Write{ID: w.writes, Tag: tag, Grant: g, Copies: copies}
}
