package verbs

import (
	"cmp"
	"fmt"
	"runtime"
	"slices"

	"kvferry/internal/pci"
)

// gpusToPair returns the places of the GPUs that may get ports of their own, by PCI address. An Arm host has none: Grace's
// GPUs reach every port through the CPU, so their order says nothing.
func gpusToPair(sysfs, arch string) (gpus []Place) {
	if arch == "arm64" {
		return nil
	}
	for _, address := range pci.GPUs(sysfs) {
		gpus = append(gpus, Place{Path: PCIPath(sysfs, address), NUMA: PCINode(sysfs, address)})
	}
	return gpus
}

// preferred is like Near. But where N of the gpus are equally near to the same N fast ports, it gives each only the port at
// its own position, by PCI address. Shared ports are slower. Spares do not count, because they may just have no cable.
func preferred(choices []Choice, gpus []Place, at Place) ([]Choice, string) {
	near, why := Near(choices, at)
	sharing := slices.DeleteFunc(slices.Clone(gpus), func(gpu Place) bool {
		theirs, theirWhy := Near(choices, gpu)
		return theirWhy != why || !slices.Equal(theirs, near)
	})
	position := slices.IndexFunc(sharing, func(gpu Place) bool { return gpu.Path == at.Path })
	ports := withoutSpares(near)
	anySlow := slices.ContainsFunc(ports, func(x Choice) bool { return x.Port.Gbps < ownPortGbps })
	if position < 0 || len(ports) < 2 || len(ports) != len(sharing) || anySlow {
		return near, why
	}
	slices.SortFunc(ports, func(a, b Choice) int {
		return cmp.Or(cmp.Compare(a.Device.PCI, b.Device.PCI), cmp.Compare(a.Name(), b.Name()))
	})
	return ports[position : position+1], fmt.Sprintf("it has the GPU's position among %s; %s", joined(ports, Choice.Name), why)
}

// withoutSpares returns the ports that have been usable.
func withoutSpares(choices []Choice) []Choice {
	return slices.DeleteFunc(slices.Clone(choices), func(x Choice) bool { return x.GID.Addr == [16]byte{} })
}

// SurveyNear returns those of Survey's ports that a provider would prefer for device memory at a place, with an explanation.
// If the nearest ports are all down, it returns the nearest of the others.
func SurveyNear(c Config, at Place) (near []Choice, why string, err error) {
	ports, _, err := c.survey()
	if err != nil {
		return nil, "", err
	}
	var choices []Choice
	for _, x := range ports {
		choices = append(choices, x.choice)
	}
	nearest, why := preferred(choices, gpusToPair(c.Sysfs, runtime.GOARCH), at)
	near = withoutSpares(nearest)
	if len(near) == 0 {
		near, why = Near(withoutSpares(choices), at)
		why += "; nearer, but not usable: " + joined(nearest, Choice.Name)
	}
	return near, why, nil
}
