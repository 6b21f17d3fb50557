package cli

import (
	"errors"
	"fmt"
	"slices"

	"kvferry/internal/efa"
	"kvferry/internal/paths"
	"kvferry/transport/rdma/verbs"
)

// portChoice is what a node would make of a host's ports, before it opens any for verbs.
type portChoice struct {
	chosen   []verbs.Choice
	passed   []verbs.Pass
	whyNoEFA []verbs.Pass // these replace the reasons of verbs
	byEFA    bool         // verbs would not start
}

// choosePorts decides between efa and verbs as a node does, and chooses the ports.
func choosePorts(devices []verbs.Device, picks []verbs.Pick, settings paths.CardSettings) (c portChoice, err error) {
	isNamed := func(d verbs.Device) bool {
		return slices.ContainsFunc(picks, func(p verbs.Pick) bool { return p.Device == d.Name })
	}
	namesEFA := slices.ContainsFunc(devices, func(d verbs.Device) bool { return efa.Is(d) && isNamed(d) })
	settings.OtherDevices = len(picks) > 0 && !namesEFA
	for _, port := range allPorts(devices) {
		var why error
		switch {
		case !efa.Is(*port.Device):
			c.passed = append(c.passed, verbs.Pass{Name: port.Name(), Why: "efa takes the place of verbs"})
			continue
		case settings.WhyNotEFA() != "":
			why = errors.New("efa does not start: " + settings.WhyNotEFA())
		case namesEFA && !isNamed(*port.Device):
			why = errors.New("other devices are named")
		case len(port.Port.GIDs) == 0:
			why = errors.New("it has no address")
		default:
			why = efa.Check(port.Device.Name)
		}
		if why != nil {
			c.whyNoEFA = append(c.whyNoEFA, verbs.Pass{Name: port.Name(), Why: why.Error()})
			continue
		}
		port.GID = port.Port.GIDs[0]
		port.Why = "it can read, so the provider efa uses it"
		c.chosen = append(c.chosen, port)
	}
	c.byEFA = namesEFA || len(c.chosen) > 0
	if !c.byEFA {
		c.chosen, c.passed, err = verbs.Choose(devices, picks)
		return c, err
	}
	for _, p := range picks {
		if !slices.ContainsFunc(devices, func(d verbs.Device) bool { return d.Name == p.Device }) {
			return c, fmt.Errorf("device %s: unknown name, want an EFA card of this host", p.Device)
		}
	}
	return c, nil
}

func allPorts(devices []verbs.Device) (ports []verbs.Choice) {
	for i := range devices {
		for j := range devices[i].Ports {
			ports = append(ports, verbs.Choice{Device: &devices[i], Port: &devices[i].Ports[j]})
		}
	}
	return ports
}
