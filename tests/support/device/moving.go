package device

import (
	"fmt"
	"os"
	"path/filepath"

	"kvferry/transport/rdma"
)

// Moving returns a provider that behaves like a card with AMD's driver: a registration may succeed, and move the
// buffer to host memory. That happens if the GPU's folder in sysfs has a file moves_from, and the buffer has at least
// as many bytes as that file says. The move shows only in the folder's mem_info_gtt_used. A buffer stays in host memory,
// so a second registration does not show.
func Moving(p rdma.Provider, sysfs string) rdma.Provider { return moving{p, sysfs} }

type moving struct {
	rdma.Provider
	sysfs string
}

func (p moving) Register(m *rdma.Memory) (rdma.Descriptor, error) {
	d, err := p.Provider.Register(m)
	if err != nil || m.Device() == nil {
		return d, err
	}
	folder := filepath.Join(p.sysfs, "bus/pci/devices", m.Near().PCI)
	mark := filepath.Join(folder, fmt.Sprintf("moved-%x", m.Device().Addr))
	if least, ok := number(filepath.Join(folder, "moves_from")); ok && m.Len() >= least && os.Mkdir(mark, 0o700) == nil {
		counter := filepath.Join(folder, "mem_info_gtt_used")
		used, _ := number(counter)
		err = os.WriteFile(counter, fmt.Appendln(nil, used+m.Len()), 0o600)
	}
	return d, err
}

func number(path string) (n uint64, ok bool) {
	text, err := os.ReadFile(path)
	if err == nil {
		_, err = fmt.Sscan(string(text), &n)
	}
	return n, err == nil
}
