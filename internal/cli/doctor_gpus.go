package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"kvferry/internal/base/smallfile"
	"kvferry/internal/fabricenv"
	"kvferry/internal/observe/status"
	"kvferry/transport/rdma/verbs"
)

// checkSwitches warns of the GPUs that share no PCIe switch with a card in use, unless vLLM's mapping names their cards.
// With --near, it checks only that device.
func (r *doctorResult) checkSwitches(f *doctorFlags, devices []verbs.Device) {
	gpus := []string{f.near}
	if f.near == "" {
		gpus = listGPUs(f.sysfs)
	}
	// A container sees all GPUs of its host. Those beside a card that it cannot open are probably another container's.
	counts := func(p doctorPort) bool { return p.Used || f.near == "" && p.Error != "" }
	cards := slices.DeleteFunc(slices.Clone(devices), func(d verbs.Device) bool {
		return !slices.ContainsFunc(r.Ports, func(p doctorPort) bool { return strings.HasPrefix(p.Name, d.Name+":") && counts(p) })
	})
	mapped := fabricenv.MappedGPUs(f.getenv)
	gpus = slices.DeleteFunc(gpus, func(gpu string) bool {
		at := verbs.Place{Path: verbs.PCIPath(f.sysfs, gpu)}
		return at.Path == "" ||
			slices.ContainsFunc(cards, func(d verbs.Device) bool { return d.SharesSwitch(at) }) ||
			slices.ContainsFunc(mapped, func(named string) bool { return verbs.PCIPath(f.sysfs, named) == at.Path })
	})
	if len(gpus) > 0 && len(r.Used) > 0 {
		r.Warnings = append(r.Warnings, fmt.Sprintf("no card in use shares a PCIe switch with GPU %s: %s", strings.Join(gpus, ", "), status.SwitchAdvice))
	}
}

// listGPUs returns the PCI addresses of NVIDIA's and AMD's display controllers and accelerators.
func listGPUs(sysfs string) (gpus []string) {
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
