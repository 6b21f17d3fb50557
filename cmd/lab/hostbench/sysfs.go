package hostbench

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
)

func gpuAddress(i int) string  { return fmt.Sprintf("0000:%d2:00.0", i+1) }
func cardAddress(i int) string { return fmt.Sprintf("0000:%d1:00.0", i+1) }

// writeSysfs describes a host with two NUMA nodes, on which GPU i and card i share a PCIe switch. The address of
// that card is 10.i.0.host.
func writeSysfs(root string, host byte) (err error) {
	place := func(path ...string) string {
		name := filepath.Join(root, filepath.Join(path...))
		err = cmp.Or(err, os.MkdirAll(filepath.Dir(name), 0o755))
		return name
	}
	file := func(text, name string) { err = cmp.Or(err, os.WriteFile(name, []byte(text+"\n"), 0o644)) }
	link := func(to, name string) { err = cmp.Or(err, os.Symlink(filepath.Join(root, to), name)) }
	for i := range ranks {
		bridge := fmt.Sprintf("devices/pci0000:%d0/0000:%[1]d0:01.0/", i+1)
		for _, address := range []string{gpuAddress(i), cardAddress(i)} {
			file(fmt.Sprint(2*i/ranks), place(bridge, address, "numa_node"))
			link(bridge+address, place("bus/pci/devices", address))
		}
		card := fmt.Sprintf("%s%s/infiniband/null%d", bridge, cardAddress(i), i)
		link(card, place("class/infiniband", filepath.Base(card)))
		link(bridge+cardAddress(i), place(card, "device"))
		for name, text := range map[string]string{
			"state": "4: ACTIVE", "link_layer": "Ethernet", "rate": "400 Gb/sec (4X NDR)", "lid": "0x0", "gid_attrs/types/0": "RoCE v2",
			"gids/0": fmt.Sprintf("0000:0000:0000:0000:0000:ffff:0a%02x:00%02x", i, host),
		} {
			file(text, place(card, "ports/1", name))
		}
	}
	return err
}
