package efa

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvferry/transport/rdma"
	"kvferry/transport/rdma/verbs"
)

// Is reports whether a device is an EFA card.
func Is(d verbs.Device) bool { return d.Driver == "efa" }

// choose returns the EFA cards among the named devices, or all of them if none is named.
func choose(devices []verbs.Device, names []string) ([]verbs.Device, error) {
	first := slices.IndexFunc(devices, Is)
	if first < 0 {
		return nil, ErrNoDevice
	}
	named := map[string]bool{}
	for _, name := range names {
		pick, err := verbs.ParsePick(name)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(devices, func(d verbs.Device) bool { return d.Name == pick.Device }) {
			return nil, fmt.Errorf("efa: rdma-device names %q, want a device of this host, such as %s", name, devices[first].Name)
		}
		named[pick.Device] = true
	}
	chosen := slices.DeleteFunc(slices.Clone(devices), func(d verbs.Device) bool { return !Is(d) || len(names) > 0 && !named[d.Name] })
	if len(chosen) == 0 {
		return nil, fmt.Errorf("efa: rdma-device is %q, want an EFA NIC, such as %s", names, devices[first].Name)
	}
	if len(chosen) > cardsMost {
		return nil, fmt.Errorf("efa: there are %d NICs, want at most %d: name them in rdma-device", len(chosen), cardsMost)
	}
	return chosen, nil
}

// Spread returns the devices that a node uses if none is named: at most eight, as far apart as possible, so that each PCIe switch
// keeps one. The result does not depend on their order.
func Spread(devices []verbs.Device) (kept []verbs.Device) {
	crowding := func(d verbs.Device) (nearest, sum int) {
		for _, other := range kept {
			nearest = max(nearest, closeness(d, other))
			sum += closeness(d, other)
		}
		return nearest, sum
	}
	rest := slices.Clone(devices)
	for len(rest) > 0 && len(kept) < cardsByDefault {
		next := slices.MinFunc(rest, func(a, b verbs.Device) int {
			nearestA, sumA := crowding(a)
			nearestB, sumB := crowding(b)
			return cmp.Or(cmp.Compare(nearestA, nearestB), cmp.Compare(sumA, sumB), cmp.Compare(a.Path, b.Path), cmp.Compare(a.Name, b.Name))
		})
		kept = append(kept, next)
		rest = slices.DeleteFunc(rest, func(d verbs.Device) bool { return d.Name == next.Name })
	}
	return kept
}

// closeness counts the PCIe bridges that two devices share, and their NUMA node.
func closeness(a, b verbs.Device) (n int) {
	x, y := strings.Split(a.Path, "/"), strings.Split(b.Path, "/")
	for n < min(len(x), len(y)) && x[n] == y[n] {
		n++
	}
	if a.NUMA == b.NUMA {
		n++
	}
	return n
}

// near returns the cards for memory in their order, with an explanation.
func (c *Cards) near(n rdma.Near) (cards []*card, why string) {
	if named := c.named(n.Devices); len(named) > 0 {
		return named, "its engine names them, or NICs beside them"
	}
	place := verbs.Place{NUMA: -1}
	if n.PCI != "" {
		place = verbs.Place{Path: verbs.PCIPath(c.config.Sysfs, n.PCI), NUMA: verbs.PCINode(c.config.Sysfs, n.PCI)}
	}
	if n.NUMA != nil {
		place.NUMA = *n.NUMA
	}
	return c.nearest(place)
}

func (c *Cards) nearest(place verbs.Place) (cards []*card, why string) {
	var choices []verbs.Choice
	for _, x := range c.cards {
		choices = append(choices, verbs.Choice{Device: &x.Device})
	}
	choices, why = verbs.Near(choices, place)
	return c.matching(func(x *card) bool { return slices.Contains(choices, verbs.Choice{Device: &x.Device}) }), why
}

// named returns the cards that match any DEVICE, DEVICE:1 or PCI address. The nearest ones stand in for a card that
// Spread has left out. It warns once of a name that matches none.
func (c *Cards) named(names []string) []*card {
	var all []*card
	for _, name := range names {
		path := verbs.PCIPath(c.config.Sysfs, name)
		hasName := func(d verbs.Device) bool {
			return name == d.Name || name == d.Name+":1" || path != "" && path == d.Path
		}
		found := c.matching(func(x *card) bool { return hasName(x.Device) })
		if i := slices.IndexFunc(c.surplus, hasName); i >= 0 {
			found, _ = c.nearest(verbs.Place{Path: c.surplus[i].Path, NUMA: c.surplus[i].NUMA})
		}
		all = append(all, found...)
		_, seen := c.namesSeen.LoadOrStore(name, true)
		if len(found) == 0 && !seen {
			c.logf(verbs.Warn, "memory should be near %q, which is not in use, so other NICs carry it; want one of %s", name, namesOf(c.cards))
		}
	}
	return c.matching(func(x *card) bool { return slices.Contains(all, x) })
}

func (c *Cards) matching(match func(*card) bool) []*card {
	return slices.DeleteFunc(slices.Clone(c.cards), func(x *card) bool { return !match(x) })
}
