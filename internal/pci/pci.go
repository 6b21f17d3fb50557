// Package pci finds a host's GPUs in sysfs.
package pci

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"kvferry/internal/smallfile"
)

// GPUs returns the sorted PCI addresses of NVIDIA's and AMD's display controllers and accelerators.
func GPUs(sysfs string) (gpus []string) {
	folder := filepath.Join(sysfs, "bus/pci/devices")
	entries, _ := os.ReadDir(folder) // a sandbox may hide the bus
	for _, e := range entries {
		has := func(file string, prefixes ...string) bool {
			text, _ := smallfile.Read(filepath.Join(folder, e.Name(), file))
			return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(string(text), p) })
		}
		if has("vendor", "0x10de", "0x1002") && has("class", "0x03", "0x12") {
			gpus = append(gpus, e.Name())
		}
	}
	return gpus
}
