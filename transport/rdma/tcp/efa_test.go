package tcp

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"kvferry/tests/support/efatest"
	"kvferry/tests/support/extent"
	"kvferry/transport/efa"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
	"kvferry/transport/reads"
)

func listenEFA(t testing.TB, sysfs string, c Config) *Provider {
	t.Helper()
	cards, err := efa.Open(efa.Config{Sysfs: sysfs})
	if err != nil {
		t.Fatal(err)
	}
	c.Bind = "127.0.0.1:0"
	p, err := ListenEFA(c, cards)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p
}

func until(t testing.TB, what string, holds func() bool) {
	t.Helper()
	for began := time.Now(); !holds(); time.Sleep(time.Millisecond) {
		if time.Since(began) > 30*time.Second {
			t.Fatalf("in 30 s, want that %s", what)
		}
	}
}

// ringed registers all memory as a ring, and waits until a connected peer knows it.
type ringed struct {
	*Provider
	t    testing.TB
	peer *Provider
}

func (r ringed) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	m.SetPinned()
	d, err := r.Provider.Register(m)
	if r.rings[d.Region] != nil {
		until(r.t, "the peer knows the ring", func() bool { return !lacksRing(r.peer, d.Region) })
	}
	return d, err
}

func lacksRing(p *Provider, id rdma.RegionID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.core.SortedLocked(), func(s *session) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.started.Load() > 0 && !s.EndedLocked() && !s.theirRings[id]
	})
}

// efaWorld is two providers on two hosts.
type efaWorld struct {
	*rdmatest.World
	t            *testing.T
	a, b         *Provider
	hostA, hostB *efatest.Host
}

func newEFAWorld(t *testing.T, f *efatest.Fabric, c Config) *efaWorld {
	w := &efaWorld{t: t, hostA: f.Small(), hostB: f.Small()}
	w.a = listenEFA(t, w.hostA.Sysfs, c)
	w.b = listenEFA(t, w.hostB.Sysfs, c)
	w.World = rdmatest.NewWorld(t, ringed{w.a, t, w.b}, ringed{w.b, t, w.a})
	t.Cleanup(w.Close)
	return w
}

func eventsOf[E rdma.Event](evs []rdma.Event) (all []E) {
	for _, ev := range evs {
		if e, ok := ev.(E); ok {
			all = append(all, e)
		}
	}
	return all
}

func firstOf[E rdma.Event](n *rdmatest.Node) E {
	n.Await("an event", func(evs []rdma.Event) bool { return len(eventsOf[E](evs)) > 0 })
	return eventsOf[E](n.Seen())[0]
}

// counted adds up the bytes that arrive.
type counted struct {
	rdma.Provider
	bytes *uint64
}

func (c counted) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	n, err := c.Provider.Poll(ctx, evs)
	for _, ev := range eventsOf[rdma.Arrived](evs[:n]) {
		*c.bytes += ev.Bytes
	}
	return n, err
}

func efaContract(t *testing.T, c Config) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		listenEFA(t, f.Small().Sysfs, c).Close() // the libraries keep descriptors from their first use
		rdmatest.Run(t, func(t *testing.T) (rdma.Provider, rdma.Provider) {
			from, to := f.Small(), f.Small()
			a, b := listenEFA(t, from.Sysfs, c), listenEFA(t, to.Sysfs, c)
			var arrived uint64
			t.Cleanup(func() {
				if read := uint64(to.Counters().BytesInto); read < arrived {
					t.Errorf("%d bytes have arrived, but the cards have read only %d", arrived, read)
				}
			})
			return ringed{a, t, b}, counted{ringed{b, t, a}, &arrived}
		})
	})
}

func TestEFAContract(t *testing.T) { efaContract(t, Config{}) }

func TestEFAContractWithTLSAndSmallFrames(t *testing.T) {
	extent.Rare(t, "repeats the contract")
	efaContract(t, Config{FrameBytes: 100_000, Connections: 3, Checksum: ChecksumFull, TLS: fixed(member())})
}

// Offers and whole frames share one stripe, whose acks must stay in order.
func TestEFASendsByTheSocketWhatEitherEndHasNotRegistered(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		const size, rounds = 64 << 10, 10
		w := newEFAWorld(t, f, Config{Connections: 1})
		sources := []rdmatest.Region{w.Register(w.A, size)}
		targets := []rdmatest.Region{w.Register(w.B, 2*size)}
		w.hostA.RefuseRegistration()
		w.hostB.RefuseRegistration()
		sources = append(sources, w.Register(w.A, size))
		targets = append(targets, w.Register(w.B, 2*size))
		rdmatest.Randomize(sources[0], 1)
		rdmatest.Randomize(sources[1], 2)
		number, g := w.Connect(), w.Grant(w.B, rdmatest.Whole(targets[0]), rdmatest.Whole(targets[1]))
		before := w.hostB.Counters().BytesInto
		var writes []*rdma.Write
		for i := range uint64(4 * rounds) {
			writes = append(writes, w.Write(1, g, rdmatest.Contiguous(sources[i%2], 0, targets[i/2%2], i%2*size, size)))
		}
		w.A.MustArrive(number, writes...)
		for i, to := range targets {
			if !bytes.Equal(to.Memory.Bytes(), slices.Concat(sources[0].Memory.Bytes(), sources[1].Memory.Bytes())) {
				t.Errorf("target %d differs from its sources", i)
			}
		}
		if got := w.hostB.Counters().BytesInto - before; got != rounds*size {
			t.Errorf("the cards have read %d bytes, want the %d between the two rings", got, rounds*size)
		}
	})
}

func TestEFAIsUpOnlyAfterAReadInEachDirection(t *testing.T) {
	extent.Slow(t)
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		for name, c := range map[string]struct {
			block func(*efaWorld)
			want  string
		}{
			"the dialer is silent": {func(w *efaWorld) { w.hostA.Hold() }, "security group"},
			"one card is silent":   {func(w *efaWorld) { w.hostB.Card(w.hostB.Cards[1]).Hold() }, "1 of 2 NICs"},
			"the dialer refuses":   {func(w *efaWorld) { w.hostA.FailReads() }, "availability zone"},
			"the listener refuses": {func(w *efaWorld) { w.hostB.FailReads() }, "availability zone"},
			"no address handle":    {func(w *efaWorld) { w.hostA.RefuseHandles() }, "ibv_create_ah"},
			"no queue pair":        {func(w *efaWorld) { w.hostB.LimitQueuePairs(1) }, "efadv_create_qp_ex"},
		} {
			w := newEFAWorld(t, f, Config{})
			c.block(w)
			if err := errors.Join(w.A.Connect(1, w.B), w.B.Connect(1, w.A)); err != nil {
				t.Fatal(err)
			}
			for _, n := range []*rdmatest.Node{w.A, w.B} {
				if ev := firstOf[rdma.Event](n); !strings.Contains(fmt.Sprint(ev), c.want) {
					t.Errorf("%s: got %+v, want %q", name, ev, c.want)
				}
			}
		}
	})
}

func TestEFAKeepsHandlesUntilItsPeerIsForgotten(t *testing.T) {
	efatest.Run(t, func(t *testing.T, f *efatest.Fabric) {
		w := newEFAWorld(t, f, Config{})
		for range 3 {
			number := w.Connect()
			w.a.Forget("b") // it has a session
			w.A.Fence(number)
			w.B.Fence(number)
		}
		if got, want := w.hostA.Counters(), len(w.hostA.Cards)*len(w.hostB.Cards); got.Made.Handles != want || got.Live.Handles != want {
			t.Errorf("got %+v, want the %d handles of the first session", got, want)
		}
		w.a.Forget("b")
		until(t, "no handle is left", func() bool { return w.hostA.Counters().Live.Handles == 0 })
		w.Connect()
	})
}

// Whatever a peer sends as places, the spans fill the granted targets and nothing else.
func FuzzSpansOf(f *testing.F) {
	place := func(bytes uint32) []byte { return binary.LittleEndian.AppendUint32(make([]byte, 8), bytes) }
	for _, places := range [][]byte{nil, place(29), place(30), place(31), slices.Concat(place(7), place(0), place(23)), append(place(30), 1)} {
		f.Add(places)
	}
	f.Fuzz(func(t *testing.T, places []byte) {
		ring := make([]byte, 100)
		spans, err := spansOf(places, ring, iovecs{unix.Iovec{Base: &ring[50], Len: 20}, unix.Iovec{Base: &ring[5], Len: 10}})
		if err != nil {
			return
		}
		if got, want := offsetsOf(spans), offsetsOf([]reads.Span{{To: 50, Bytes: 20}, {To: 5, Bytes: 10}}); !slices.Equal(got, want) {
			t.Errorf("the spans fill %v, want %v", got, want)
		}
	})
}

func offsetsOf(spans []reads.Span) (offsets []uint64) {
	for _, s := range spans {
		for i := range s.Bytes {
			offsets = append(offsets, s.To+i)
		}
	}
	return offsets
}
