package cli

import (
	"fmt"
	"slices"
	"strings"

	"kvferry/actors/observe/status"
	"kvferry/internal/pci"
	"kvferry/node/fabricenv"
	"kvferry/transport/rdma/verbs"
)

// checkSwitches warns of the GPUs that share no PCIe switch with a card in use, unless vLLM's mapping names their cards.
// With --near, it checks only that device.
func (r *doctorResult) checkSwitches(f *doctorFlags, devices []verbs.Device) {
	gpus := []string{f.near}
	if f.near == "" {
		gpus = pci.GPUs(f.sysfs)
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
		r.Warnings = append(r.Warnings, fmt.Sprintf("no NIC in use shares a PCIe switch with GPU %s: %s", strings.Join(gpus, ", "), status.SwitchAdvice))
	}
}
