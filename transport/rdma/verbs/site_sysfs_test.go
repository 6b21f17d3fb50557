package verbs

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
)

// switchPath returns the PCIe path of a rail's switch. Two switches share a root complex, and four a NUMA node.
func switchPath(rail int) string {
	root := 0x10 + rail/2*0x20
	return fmt.Sprintf("pci0000:%02x/0000:%02x:%02x.0/0000:%02x:00.0", root, root, 1+rail%2, switchBus(rail))
}

func switchBus(rail int) int { return 0x11 + rail*0x10 }

func gpuAddress(gpu int) string { return fmt.Sprintf("0000:%02x:00.0", switchBus(gpu)+3) }

// name returns a name that is unique in the site. Device names repeat on every host.
func (p *sitePort) name() string { return fmt.Sprintf("%d/%s", p.host.number, p.device) }

func (p *sitePort) lid() uint16 { return uint16(p.host.number*0x10 + p.rail) }

// address returns the GID of the port, or of the physical function that the node cannot open.
func (p *sitePort) address(foreign bool) netip.Addr {
	host, rail := byte(p.host.number), byte(p.rail)
	if foreign {
		host += 16
	}
	switch p.host.site.wiring.Plan {
	case SubnetPerRail:
		return netip.AddrFrom4([4]byte{10, 100 + rail, 0, host})
	case OneSubnet:
		return netip.AddrFrom4([4]byte{10, 100, 0, host*HostRails + rail})
	case SubnetPerHost:
		return netip.AddrFrom4([4]byte{10, 100, host, 1 + rail})
	}
	return netip.AddrFrom16([16]byte{0: 0xfe, 1: 0x80, 8: 0xa0, 13: host, 15: rail})
}

// describe names the port's device, and writes the card and its GPU to sysfs.
func (p *sitePort) describe() {
	x, numa, bus := p.host.sysfs, p.rail/(HostRails/2), switchBus(p.rail)
	gpu := fmt.Sprintf("devices/%s/0000:%02x:01.0/%s", switchPath(p.rail), bus+1, gpuAddress(p.rail))
	function := fmt.Sprintf("%s/0000:%02x:00.0/0000:%02x:00.", switchPath(p.rail), bus+1, bus+2)
	if p.host.Hidden {
		gpu, function = fmt.Sprintf("devices/pci0000:%02x/%s", bus+3, gpuAddress(p.rail)), fmt.Sprintf("pci0000:%02x/0000:%02[1]x:00.", bus+2)
	}
	x.file(fmt.Sprint(numa), gpu, "numa_node")
	if p.host.Listed {
		x.file("0x030200", gpu, "class")
		x.file("0x10de", gpu, "vendor")
	}
	if p.host.AMD {
		x.file("0x1002", gpu, "vendor")
	}
	x.link(filepath.Join(x.root, gpu), "bus/pci/devices", gpuAddress(p.rail))

	number := (p.host.FirstName + p.rail) % HostRails
	p.device, p.pci = fmt.Sprintf("mlx5_%d", number), filepath.Base(function+"0")
	x.device(p.device, "mlx5_core", function+"0", numa)
	if p.host.Virtual {
		p.describeFunction(p.device, true)
		p.device = fmt.Sprintf("mlx5_%d", HostRails*(1+p.host.number)+number) // each pod gets other names
		p.pci = filepath.Base(function + "2")
		x.device(p.device, "mlx5_core", function+"2", numa)
		x.link("../"+filepath.Base(function+"0"), "devices", function+"2", "physfn")
	}
	p.describeFunction(p.device, false)
}

// describeFunction writes the port of one function. A port that is down shows a rate that means nothing, and has no LID.
func (p *sitePort) describeFunction(device string, foreign bool) {
	x, netdev := p.host.sysfs, "net-"+device
	state, operstate, rate, lid := "4: ACTIVE", "up", "400 Gb/sec (4X NDR)", p.lid()
	switch {
	case p.down:
		state, operstate, rate, lid = "1: DOWN", "down", "40 Gb/sec (4X QDR)", 0xffff
	case slices.Contains(p.host.Slow, p.rail):
		rate = "200 Gb/sec (2X NDR)"
	}
	dir := filepath.Join("class/infiniband", device, "ports/1")
	files := [][2]string{{"gids/0", sysGID(p.address(foreign).String())}, {"rate", rate}}
	if p.host.site.wiring.Plan == OneInfiniBand {
		files = append(files, [2]string{"link_layer", "InfiniBand"}, [2]string{"lid", fmt.Sprintf("%#x", lid)})
	} else {
		files = append(files, [2]string{"link_layer", "Ethernet"}, [2]string{"gid_attrs/types/0", v2}, [2]string{"gid_attrs/ndevs/0", netdev})
		x.replace(operstate, "class/net", netdev, "operstate")
	}
	for _, f := range append(files, [2]string{"state", state}) {
		x.replace(f[1], dir, f[0])
	}
}

// replace writes a file in one step, because a provider may be reading it.
func (x *tree) replace(text string, path ...string) {
	name := filepath.Join(x.root, filepath.Join(path...))
	switch old, err := os.ReadFile(name); {
	case err != nil:
		x.file(text, path...)
	case string(old) != text+"\n":
		x.file(text, "next")
		if err := os.Rename(filepath.Join(x.root, "next"), name); err != nil {
			x.t.Error(err)
		}
	}
}
