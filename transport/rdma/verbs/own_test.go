package verbs

import (
	"fmt"
	"math/bits"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"kvferry/transport/rdma"
)

// shape describes a host with two like groups of GPUs and ports, each on a NUMA node.
type shape struct {
	gpus, ports int // in each group
	gbps        int
	hidden      bool   // a VM, which does not show the group's switch
	amd         bool   // otherwise the GPUs are NVIDIA's
	down        string // a device
}

// build returns the host, and the addresses of its GPUs. The names of a group's ports run against their addresses.
func (s shape) build(t *testing.T) (x *tree, gpus []string) {
	x = newTree(t)
	vendor, class := "0x10de", "0x030200"
	if s.amd {
		vendor, class = "0x1002", "0x120000"
	}
	for group := range 2 {
		path := func(bus int) string {
			if s.hidden {
				return fmt.Sprintf("pci%04x:%02x/%04[1]x:%02[2]x:00.0", group, bus)
			}
			return fmt.Sprintf("pci%04x:00/%04[1]x:00:01.0/%04[1]x:01:00.0/%04[1]x:02:%02[2]x.0/%04[1]x:%02[2]x:00.0", group, bus)
		}
		for i := range s.gpus {
			dir := "devices/" + path(0x08+i)
			x.file(fmt.Sprint(group), dir, "numa_node")
			x.file(vendor, dir, "vendor")
			x.file(class, dir, "class")
			x.link(filepath.Join(x.root, dir), "bus/pci/devices", filepath.Base(dir))
			gpus = append(gpus, filepath.Base(dir))
		}
		for i := range s.ports {
			name := fmt.Sprint("a", (group+1)*s.ports-1-i)
			x.device(name, "mlx5_core", path(0x10+i), group)
			x.infiniBandPort(name, "0xffff")
			x.setPort(name, "4: ACTIVE", s.gbps)
		}
	}
	if s.down != "" {
		x.setPort(s.down, "1: DOWN", 40)
	}
	return x, gpus
}

// SkipWithoutOwnPorts skips a test where no GPU gets a port of its own.
func SkipWithoutOwnPorts(t *testing.T) {
	if runtime.GOARCH == "arm64" {
		t.Skip("GPUs share their ports on Arm")
	}
}

func TestAGPUPrefersThePortAtItsPosition(t *testing.T) {
	SkipWithoutOwnPorts(t)
	for name, c := range map[string]struct {
		shape
		want string // for each GPU, the numbers of its devices
	}{
		"two on a switch":    {shape{gpus: 2, ports: 2, gbps: 400}, "1 0 3 2"},
		"four in a VM":       {shape{gpus: 4, ports: 4, gbps: 800, hidden: true}, "3 2 1 0 7 6 5 4"},
		"AMD":                {shape{gpus: 2, ports: 2, gbps: 400, amd: true}, "1 0 3 2"},
		"slower ports":       {shape{gpus: 2, ports: 2, gbps: 200}, "01 01 23 23"},
		"an unknown rate":    {shape{gpus: 2, ports: 2}, "01 01 23 23"},
		"more GPUs":          {shape{gpus: 3, ports: 2, gbps: 400}, "01 01 01 23 23 23"},
		"a port is down":     {shape{gpus: 3, ports: 3, gbps: 400, down: "a1"}, "02 02 02 5 4 3"},
		"one has no cable":   {shape{gpus: 2, ports: 3, gbps: 400, down: "a1"}, "2 0 345 345"},
		"the only one, down": {shape{gpus: 1, ports: 1, gbps: 400, down: "a0"}, "1 1"},
	} {
		x, gpus := c.build(t)
		p := softNode(t, newSoft(), "a", 0, func(c *Config) { c.Sysfs, c.Log = x.root, nil })
		inUse := p.cardsLocked((*card).inUse)
		var got []string
		for _, gpu := range gpus {
			near, _, err := SurveyNear(Config{Sysfs: x.root, fabric: newSoft()}, Place{PCIPath(x.root, gpu), PCINode(x.root, gpu)})
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, strings.NewReplacer("a", "", ":1", "", ", ", "").Replace(joined(near, Choice.Name)))
			r := regionOn(t, p, gpuMemory(t), rdma.Near{PCI: gpu, Only: true})
			if used := r.near & inUse; used != 0 && used != p.cardsOf(near) {
				t.Errorf("%s: GPU %s prefers the cards %b, but the survey says %b", name, gpu, used, p.cardsOf(near))
			}
			if keyed := p.allCards() &^ r.refused; bits.OnesCount64(keyed) != c.ports || keyed&r.far != 0 {
				t.Errorf("%s: GPU %s gets the cards %b, and %b are far; want all of its group, and none far", name, gpu, keyed, r.far)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
		p.Close()
	}
}

func TestRingsNamedCardsAndGraceGetNoPortByPosition(t *testing.T) {
	x, gpus := shape{gpus: 2, ports: 2, gbps: 400}.build(t)
	p := softNode(t, newSoft(), "a", 0, func(c *Config) { c.Sysfs = x.root })
	defer p.Close()
	if got := regionOn(t, p, hostMemory(t), rdma.Near{PCI: gpus[0]}).near; got != 0b11 {
		t.Errorf("a ring: got the cards %b, want both of its switch", got)
	}
	for named, want := range map[string]uint64{"a0": 0b01, "a0 a1": 0b11} {
		if got := regionOn(t, p, gpuMemory(t), rdma.Near{PCI: gpus[0], Devices: strings.Fields(named)}).near; got != want {
			t.Errorf("named %s: got the cards %b, want %b", named, got, want)
		}
	}
	if got := gpusToPair(x.root, "arm64"); got != nil {
		t.Errorf("on Arm: got %v, want no GPU to pair", got)
	}
}

func hostMemory(t *testing.T) *rdma.Memory {
	m, err := rdma.NewMemory("ring", 4096)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m
}

func gpuMemory(t *testing.T) *rdma.Memory {
	m, err := rdma.NewDeviceMemory("cache", rdma.DMABuf{File: hostMemory(t).File(), Addr: 1 << 44, Bytes: 4096})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func regionOn(t *testing.T, p *Provider, m *rdma.Memory, near rdma.Near) *region {
	m.SetNear(near)
	r, err := p.newRegion(m)
	if err != nil {
		t.Fatal(err)
	}
	return r
}
