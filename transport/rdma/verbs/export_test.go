package verbs

import (
	"fmt"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// SoftCards returns the providers of two hosts on a software fabric, for tests of whole nodes. What they write to
// device memory stays invisible until they flush it. With refuse, they refuse such memory.
func SoftCards(t *testing.T, refuse bool) [2]*Provider {
	f := newSoft()
	f.visibleAfter = time.Hour
	a := softNode(t, f, "a", 2, withGPUs(t))
	f.deny = func(w window, _ access) error {
		if refuse && w.dmabuf >= 0 {
			return &MemoryError{Device: "b0", Bytes: w.bytes, DMABuf: true, Err: syscall.EFAULT}
		}
		return nil
	}
	return [2]*Provider{a, softNode(t, f, "b", 2, withGPUs(t))}
}

// withGPUs adds the PCI devices of the simulated GPUs to a host.
func withGPUs(t *testing.T) func(*Config) {
	return func(c *Config) {
		x := &tree{t, c.Sysfs}
		for bus := 0x17; bus < 0x1b; bus++ {
			address := fmt.Sprintf("0000:%02x:00.0", bus)
			x.file("0", "devices/pci0000:01", address, "numa_node")
			x.link(filepath.Join(x.root, "devices/pci0000:01", address), "bus/pci/devices", address)
		}
	}
}
