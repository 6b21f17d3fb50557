package socket

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"kvferry/node/socket/api"
	"kvferry/transport/rdma"
)

// exportInParts returns an engine with a region in three parts, one in a single part, a probe and a ring.
func exportInParts(t *testing.T) (*api.Attach, []*os.File) {
	var files []*os.File
	for i := range 6 {
		m, err := rdma.NewMemory(fmt.Sprint(i), 8192)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { m.Close() })
		files = append(files, m.File())
	}
	return &api.Attach{
		Regions: []uint64{2<<30 + 100, 4096, 4 * 4096}, Ring: &api.Ring{SlotBytes: 2048, Slots: 4},
		Devices: []*api.Device{
			{Region: 2, Address: 3 << 40, Pci: "0000:17:00.0"},
			{Region: 0, Address: 1<<40 + 512, Offset: 512, PartBytes: 1 << 30, PartOffsets: []uint64{4096 + 512, 8192 + 512}},
			{Region: 1, Address: 2 << 40},
		},
	}, files
}

func readRing(t *testing.T, a *api.Attach, files []*os.File) ([]*rdma.Memory, error) {
	var r refusal
	got := &Attachment{Memory: r.ring("i", a, files)}
	t.Cleanup(got.unmap)
	return got.Memory, r.err()
}

func TestEachPartOfARegionGetsItsOwnDescriptor(t *testing.T) {
	a, files := exportInParts(t)
	a.Features = []string{FeatureParts, FeatureMovable}
	memory, err := readRing(t, a, files)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for i, m := range memory[:3] {
		if m.Len() != a.Regions[i] || !m.Movable() {
			t.Errorf("region %d: got %d bytes, movable %t", i, m.Len(), m.Movable())
		}
		for _, d := range m.Exports() {
			name, _ := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", d.File.Fd()))
			got = append(got, fmt.Sprintf("%s %d %#x %d", strings.TrimSuffix(name, " (deleted)"), d.Offset, d.Addr, d.Bytes))
		}
	}
	want := []string{
		"0 512 0x10000000200 1073741824", "1 4608 0x10040000200 1073741824", "2 8704 0x10080000200 100", "3 0 0x20000000000 4096", "4 0 0x30000000000 16384",
	}
	for i := range want {
		if len(got) != len(want) || !strings.HasSuffix(got[i], want[i]) {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
}

func TestPartsThatDoNotCoverTheirRegionAreRefused(t *testing.T) {
	for want, change := range map[string]func(*api.Attach, *api.Device){
		"3 parts of 0 bytes":          func(_ *api.Attach, d *api.Device) { d.PartBytes = 0 },
		"3 parts of 536870912 bytes":  func(_ *api.Attach, d *api.Device) { d.PartBytes = 1 << 29 },
		"3 parts of 9223372036854775": func(_ *api.Attach, d *api.Device) { d.PartBytes = 1 << 63 },
		"as cover 2147483648 bytes":   func(a *api.Attach, _ *api.Device) { a.Regions[0] = 2 << 30 },
		"a multiple of 2097152":       func(_ *api.Attach, d *api.Device) { d.PartBytes -= 4096 },
		"dma-buf 2: offset":           func(_ *api.Attach, d *api.Device) { d.PartOffsets[1] = 0 },
		"1 more for further parts":    func(_ *api.Attach, d *api.Device) { d.PartOffsets = d.PartOffsets[:1] },
		"each once":                   func(a *api.Attach, _ *api.Device) { a.Devices[2].Region = 0 },
		"ring.pci":                    func(a *api.Attach, _ *api.Device) { a.Ring.Pci = "../17" },
	} {
		a, files := exportInParts(t)
		change(a, a.Devices[1])
		if _, err := readRing(t, a, files); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want a refusal with %q", err, want)
		}
	}
}

func TestTheRingIsNearItsGPU(t *testing.T) {
	for name, c := range map[string]struct {
		named, want string
		exported    bool
	}{
		"with an export":    {"0000:18:00.0", "0000:18:00.0", true},
		"without an export": {"0000:18:00.0", "0000:18:00.0", false},
		"not named":         {"", "0000:17:00.0", true},
		"on a CPU":          {"", "", false},
	} {
		a, files := exportInParts(t)
		if a.Ring.Pci = c.named; !c.exported {
			a.Devices, files = nil, files[5:]
		}
		memory, err := readRing(t, a, files)
		if err != nil || memory[len(memory)-1].Near().PCI != c.want {
			t.Errorf("%s: got the error %v and the memory %v, want a ring near %q", name, err, memory, c.want)
		}
	}
}

// Only bytes that no slot's probe uses may be written to at any time.
func TestOnlyALongerProbeHasAScratchByte(t *testing.T) {
	for _, more := range []uint64{0, 1} {
		a, files := exportInParts(t)
		a.Features, a.Regions[2] = []string{FeatureParts}, a.Regions[2]+more
		memory, err := readRing(t, a, files)
		if err != nil {
			t.Fatal(err)
		}
		for i, m := range memory {
			if want := i == 2 && more > 0; m.HasScratch() != want {
				t.Errorf("%d more bytes, region %d: got scratch %t, want %t", more, i, m.HasScratch(), want)
			}
		}
	}
}
