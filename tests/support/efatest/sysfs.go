package efatest

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

const verbsABI = "6"

// tree is the root of a sysfs.
type tree string

// files has the content of files by their paths.
type files map[string]string

func (t tree) write(dir string, all files) {
	for name, text := range all {
		path := filepath.Join(string(t), dir, name)
		must(os.MkdirAll(filepath.Dir(path), 0o755))
		must(os.WriteFile(path, []byte(text+"\n"), 0o644))
	}
}

// link makes a relative link, so that the tree can be mounted elsewhere.
func (t tree) link(from, to string) {
	from = filepath.Join(string(t), from)
	target, err := filepath.Rel(filepath.Dir(from), filepath.Join(string(t), to))
	must(err)
	must(os.MkdirAll(filepath.Dir(from), 0o755))
	must(os.Symlink(target, from))
}

// slot is the place of a PCI device.
type slot struct {
	bridges, address string
	bus, socket      int
}

// gpuPort is the port of a switch that follows those of its cards.
const gpuPort = 4

// slotAt returns a port of a GPU's switch. As on a p5, each switch has its own root complex, and the first GPU is on bus 0x53.
func slotAt(gpu, port int) slot {
	const busesPerSwitch, gpusPerSocket = 0x11, 4
	root := 0x44 + gpu*busesPerSwitch
	bus := 0x4f + gpu*busesPerSwitch + port
	return slot{
		bridges: fmt.Sprintf("pci0000:%02x/0000:%02x:00.0/0000:%02x:00.0/0000:%02x:01.%d", root, root, root+1, root+2, port),
		address: fmt.Sprintf("0000:%02x:00.0", bus),
		bus:     bus,
		socket:  gpu / gpusPerSocket,
	}
}

// addPCI adds a PCI device and returns its folder.
func (t tree) addPCI(at slot, driver string, identity files) string {
	dir := filepath.Join("devices", at.bridges, at.address)
	t.write(dir, identity)
	t.write(dir, files{"numa_node": strconv.Itoa(at.socket)})
	t.link("bus/pci/devices/"+at.address, dir)
	t.link("bus/pci/drivers/"+driver+"/"+at.address, dir)
	t.link(dir+"/driver", "bus/pci/drivers/"+driver)
	return dir
}

// addToClass gives a PCI device an entry such as infiniband/mlx5_0, and returns the path of the class's link to it.
func (t tree) addToClass(pci, entry string, content files) string {
	dir := filepath.Join(pci, entry)
	t.write(dir, content)
	t.link(dir+"/device", pci)
	t.link("class/"+entry, dir)
	return "class/" + entry
}

// addEFA adds a card and returns the entries that libibverbs reads. The stand-in finds the card's number in its GID and in the name of its file.
func (t tree) addEFA(m model, at slot, name string, number int64) []string {
	const nullDevice = "1:3" // which the stand-in reports for the card's file
	pci := t.addPCI(at, "efa", files{
		"vendor": "0x1d0f", "device": fmt.Sprintf("%#x", m.device), "class": "0x020000",
		// A kernel names the driver by netlink. Here libibverbs goes by this file, and every release knows the first card.
		"modalias": "pci:v00001D0Fd0000EFA0sv00001D0Fsd0000EFA0bc02sc00i00",
	})
	device := t.addToClass(pci, "infiniband/"+name, files{
		"node_type": "7: unspecified", "ports/1/state": "4: ACTIVE", "ports/1/link_layer": "Unknown", "ports/1/rate": m.rate,
		"ports/1/gids/0": fmt.Sprintf("fe80:0000:0000:0000:0000:0000:0000:%04x", number),
	})
	file := t.addToClass(pci, fmt.Sprintf("infiniband_verbs/uverbs%d", number), files{"ibdev": name, "dev": nullDevice, "abi_version": "1"})
	return []string{device, file}
}

func (t tree) addMellanox(function int) {
	at := slot{bridges: "pci0000:e0/0000:e0:00.0", address: fmt.Sprintf("0000:e1:00.%d", function)}
	pci := t.addPCI(at, "mlx5_core", files{"vendor": "0x15b3", "device": "0x1021", "class": "0x020700"})
	t.addToClass(pci, fmt.Sprintf("infiniband/mlx5_%d", function), files{
		"node_type": "1: CA", "ports/1/state": "4: ACTIVE", "ports/1/link_layer": "InfiniBand", "ports/1/rate": rate100,
		"ports/1/lid": fmt.Sprintf("%#x", function+1), "ports/1/pkeys/0": "0xffff",
		"ports/1/gids/0": fmt.Sprintf("fe80:0000:0000:0000:0002:c903:0000:%04x", function+1),
	})
}
