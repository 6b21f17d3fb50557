package verbs

import (
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/rdmatest"
)

// gpuAt is the PCI address of the first card of a softNode, so a GPU there is near to that card alone.
const gpuAt = "0000:01:00.0"

// registerMiB registers a MiB of the pair's target memory with b, as a region of the GPU.
func (w *softPair) registerMiB(n uint64, scratch bool) rdmatest.Region {
	w.t.Helper()
	m, err := rdma.NewDeviceMemory("gpu", rdma.DMABuf{File: w.to.Memory.File(), Offset: n << 20, Addr: 1<<44 + n<<20, Bytes: 1 << 20})
	if err != nil {
		w.t.Fatal(err)
	}
	if m.SetNear(rdma.Near{PCI: gpuAt}); scratch {
		m.SetScratch()
	}
	d, err := w.b.Register(m)
	if err != nil {
		w.t.Fatal(err)
	}
	return rdmatest.Region{Memory: m, Descriptor: d}
}

// deviceKeys counts a card's registrations of device memory, and those among them that allow reads.
func (f *soft) deviceKeys(card string) (all, readable int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for m := range maps.Values(f.nics[card].memory) {
		if m.mapped != nil {
			all++
		}
		if m.read {
			readable++
		}
	}
	return all, readable
}

// The key moves to another region of the GPU when its own is deregistered.
func TestACardHasOneReadBackKeyForAGPU(t *testing.T) {
	w := newSoftPair(t, newSoft(), 2, 2)
	w.f.mu.Lock()
	w.f.visibleAfter = 1 << 50
	w.f.mu.Unlock()
	var regions []rdmatest.Region
	for n := range uint64(4) {
		regions = append(regions, w.registerMiB(n, false))
	}
	for n, r := range regions {
		if all, readable := w.f.deviceKeys("b0"); all != len(regions)-n+1 || readable != 1 {
			t.Errorf("%d regions: got %d keys, of which %d read; want one for each, and one that reads", len(regions)-n, all, readable)
		}
		g := w.Grant(w.B, rdmatest.Whole(r))
		w.A.MustArrive(w.number, w.Write(1, g, rdmatest.Contiguous(w.from, 0, r, 0, 64)))
		if !slices.Equal(w.to.Memory.Bytes()[n<<20:][:64], w.from.Memory.Bytes()[:64]) {
			t.Errorf("region %d: the bytes are not visible at their arrival", n)
		}
		w.B.Revoke(g)
		if err := w.b.Deregister(r.Region); err != nil {
			t.Fatal(err)
		}
	}
	if all, _ := w.f.deviceKeys("b0"); all != 0 {
		t.Errorf("got %d keys without a region", all)
	}
	w.B.Revoke(w.grant)
	w.Close()
}

// Which cards one engine's memory is kept from says nothing about those of another engine on the same GPU.
func TestEnginesOfOneGPUMayHaveDifferentCards(t *testing.T) {
	w := newSoftPair(t, newSoft(), 2, 2)
	for i, c := range []struct {
		near    rdma.Near
		refused uint64
	}{{rdma.Near{Only: true}, 0b10}, {rdma.Near{Only: true, Devices: []string{"b1"}}, 0b01}, {rdma.Near{}, 0}} {
		m := onGPU(t, 1<<20)
		c.near.PCI = gpuAt
		m.SetNear(c.near)
		d, err := w.b.Register(m)
		if err != nil {
			t.Fatalf("memory %d: %v", i, err)
		}
		if got := w.b.memory[d.Region].refused; got != c.refused {
			t.Errorf("memory %d: got no key from the cards %b, want %b", i, got, c.refused)
		}
	}
	w.B.Revoke(w.grant)
	w.Close()
}

// A card whose reads get no answer warns once of ordered memory, and refuses all other memory of that GPU.
func TestOnlyOrderedMemoryDoesWithoutLoopback(t *testing.T) {
	f := newSoft()
	var reads, warnings atomic.Int64
	unreadable(f, &reads)
	p := softNode(t, f, "a", 1, func(c *Config) {
		c.Log = func(l Level, text string) {
			if l == Warn && strings.Contains(text, "a0:1 has no loopback") {
				warnings.Add(1)
			}
		}
	})
	reads.Store(1 << 40)
	for i, ordered := range []bool{false, true, false, true} {
		m := onGPU(t, 1<<20)
		if ordered {
			m.SetOrdered()
		}
		if d, err := p.Register(m); (err == nil) != ordered || d.Unflushed != ordered {
			t.Errorf("memory %d, ordered %t: got %+v and error %v", i, ordered, d, err)
		}
	}
	if got := warnings.Load(); got != 1 {
		t.Errorf("got %d warnings, want 1", got)
	}
}

// onGPU returns new memory that poses as that of the GPU at gpuAt.
func onGPU(t *testing.T, bytes uint64) *rdma.Memory {
	host, err := rdma.NewMemory("gpu", bytes)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { host.Close() })
	m, err := rdma.NewDeviceMemory("gpu", rdma.DMABuf{File: host.File(), Addr: 1 << 44, Bytes: bytes})
	if err != nil {
		t.Fatal(err)
	}
	m.SetNear(rdma.Near{PCI: gpuAt})
	return m
}

// The progress of one large region shows with each of its pieces.
func TestARegistrationReportsEachPiece(t *testing.T) {
	f, m := newSoft(), onGPU(t, 3<<20)
	var got []uint64
	f.deny = func(w window, x access) error {
		if done, running := m.Progress(); running && w.bytes == 1<<20 {
			got = append(got, done>>20)
		}
		return nil
	}
	if _, err := softNode(t, f, "a", 1, func(c *Config) { c.RegionBytes = 1 << 20 }).Register(m); err != nil {
		t.Fatal(err)
	}
	if want := []uint64{0, 1, 2}; !slices.Equal(got, want) {
		t.Errorf("got %v MiB, want %v", got, want)
	}
}

// Only the near card gets an AMD GPU's memory, and it writes the scratch byte with a strictly ordered key before each read.
func TestAnAMDGPUGetsAnOrderedWriteBeforeTheFlush(t *testing.T) {
	for vendor, amd := range map[string]bool{"0x1002": true, "0x10de": false} {
		f := newSoft()
		w := newSoftPair(t, f, 2, 2, func(c *Config) { (&tree{t, c.Sysfs}).file(vendor, "bus/pci/devices", gpuAt, "vendor") })
		cache := w.registerMiB(0, false)
		w.registerMiB(1, true)
		if far, _ := f.deviceKeys("b1"); amd != (far == 0) {
			t.Errorf("vendor %s: the far card has %d keys", vendor, far)
		}
		var got []string
		f.mu.Lock()
		f.onLanded = func(from, to *softNIC, r *softRequest) {
			switch m := to.memory[r.rkey]; {
			case from != to:
			case m.relaxed:
				got = append(got, "relaxed")
			case r.read:
				got = append(got, "read")
			case r.remote == 1<<44+2<<20-1 && len(m.bytes) == 1:
				got = append(got, "write")
			default:
				got = append(got, "write elsewhere")
			}
		}
		f.mu.Unlock()
		g := w.Grant(w.B, rdmatest.Whole(cache))
		w.A.MustArrive(w.number, w.Write(1, g, rdmatest.Contiguous(w.from, 0, cache, 0, 64)))
		want := []string{"read"}
		if amd {
			want = []string{"write", "read"}
		}
		f.mu.Lock()
		if !slices.Equal(got, want) {
			t.Errorf("vendor %s: got the flush %q, want %q", vendor, got, want)
		}
		f.mu.Unlock()
		w.B.Revoke(g)
		w.B.Revoke(w.grant)
		w.Close()
	}
}
