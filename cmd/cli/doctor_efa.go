package cli

import (
	"errors"
	"fmt"
	"slices"

	"kvferry/pairing/paths"
	"kvferry/transport/efa"
	"kvferry/transport/rdma/verbs"
)

// portChoice is what a node would make of a host's ports, before it opens any for verbs.
type portChoice struct {
	chosen   []verbs.Choice
	passed   []verbs.Pass
	whyNoEFA []verbs.Pass // these replace the reasons of verbs
	byEFA    bool         // efa would start
	byVerbs  bool         // verbs would be tried
}

// choosePorts follows a node's plan for efa and verbs, and chooses the ports.
func choosePorts(devices []verbs.Device, picks []verbs.Pick, settings paths.CardSettings) (c portChoice, err error) {
	isEFA := map[string]bool{}
	for _, d := range devices {
		isEFA[d.Name] = efa.Is(d)
	}
	var named []string
	for _, p := range picks {
		named = append(named, p.Device)
	}
	plan := settings.Plan(isEFA, named)
	whyNotVerbs := "efa takes the place of verbs"
	if !settings.Allows(paths.Card) {
		whyNotVerbs = "verbs does not start: the setting providers leaves it out"
	}
	switch _, known := isEFA[plan.Misnamed]; {
	case known:
		return c, fmt.Errorf("device %s: %s; want an EFA NIC of this host", plan.Misnamed, whyNotVerbs)
	case plan.Misnamed != "":
		return c, fmt.Errorf("device %s: unknown name, want an EFA NIC of this host", plan.Misnamed)
	}
	for _, port := range allPorts(devices) {
		var why error
		switch {
		case !efa.Is(*port.Device):
			c.passed = append(c.passed, verbs.Pass{Name: port.Name(), Why: whyNotVerbs})
			continue
		case plan.WhyNotEFA != "":
			why = errors.New("efa does not start: " + plan.WhyNotEFA)
		case len(plan.Named) > 0 && !slices.Contains(plan.Named, port.Device.Name):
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
	if len(plan.Named) == 0 {
		c.passSurplus()
	}
	c.byEFA = len(c.chosen) > 0
	c.byVerbs = plan.Verbs && !c.byEFA
	if c.byVerbs {
		c.chosen, c.passed, err = verbs.Choose(devices, picks)
	}
	return c, err
}

// passSurplus passes over the EFA cards that a node would not need.
func (c *portChoice) passSurplus() {
	var usable []verbs.Device
	for _, port := range c.chosen {
		usable = append(usable, *port.Device)
	}
	kept := efa.Spread(usable)
	var chosen []verbs.Choice
	for _, port := range c.chosen {
		if slices.ContainsFunc(kept, func(d verbs.Device) bool { return d.Name == port.Device.Name }) {
			chosen = append(chosen, port)
			continue
		}
		c.whyNoEFA = append(c.whyNoEFA, verbs.Pass{Name: port.Name(), Why: fmt.Sprintf("it can read, but %d NICs are enough", len(kept))})
	}
	c.chosen = chosen
}

func allPorts(devices []verbs.Device) (ports []verbs.Choice) {
	for i := range devices {
		for j := range devices[i].Ports {
			ports = append(ports, verbs.Choice{Device: &devices[i], Port: &devices[i].Ports[j]})
		}
	}
	return ports
}
