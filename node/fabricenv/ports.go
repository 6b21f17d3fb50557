package fabricenv

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"kvferry/transport/rdma/verbs"
)

// Spare returns the ports of devices that are not among used, but are active and can be opened.
func Spare(devices []verbs.Device, used []verbs.Choice, opens func(verbs.Choice) bool) (spare []verbs.Choice) {
	for _, d := range devices {
		alone, _, _ := verbs.Choose([]verbs.Device{d}, nil)
		if len(alone) == 0 { // such as a card that manages NVSwitches
			continue
		}
		usable, _, _ := verbs.Choose(devices, []verbs.Pick{{Device: d.Name, GID: -1}})
		for _, c := range usable {
			if !slices.Contains(names(used), c.Name()) && opens(c) {
				spare = append(spare, c)
			}
		}
	}
	return spare
}

func names(ports []verbs.Choice) (all []string) {
	for _, c := range ports {
		all = append(all, c.Name())
	}
	return all
}

// manyPorts is the fewest ports in use that are taken for rails. Of two, one may be the front end.
const manyPorts = 3

// selectedBy returns the ports that a variable selects, among those that the node could use. For UCX, one of many
// ports in use stands for them all: recipes pin NIXL to one rail, and following them would put every GPU on that card.
func (h Host) selectedBy(devices Value) []verbs.Choice {
	selects := listSelects
	if devices.isNCCLs() {
		selects = ncclSelects
	}
	selected := slices.DeleteFunc(slices.Concat(h.Used, h.Spare), func(c verbs.Choice) bool { return !selects(devices.text, c) })
	pinsNIXL := devices.Variable == "UCX_NET_DEVICES" && len(selected) == 1
	if pinsNIXL && len(h.Used) >= manyPorts && slices.Contains(names(h.Used), selected[0].Name()) {
		return h.Used
	}
	return selected
}

// ports compares the selected ports with those in use.
func ports(h Host, selected []verbs.Choice, gid Value) string {
	ours := names(h.Used)
	switch {
	case slices.Equal(names(selected), ours):
		return ""
	case len(selected) == 0:
		return strings.Join(ours, ",") + ": the variable selects no usable port; set rdma-device if others are meant"
	}
	return strings.Join(ours, ",") + ": " + deviceAdvice(selected, gid)
}

// gidIndex compares only RoCE ports, because the index chooses their address and RoCE version.
func gidIndex(h Host, selected []verbs.Choice, gid Value) string {
	if len(selected) == 0 {
		selected = h.Used
	}
	for _, c := range h.Used {
		if c.Port.Link == verbs.Ethernet && c.GID.Index != gid.Number {
			return fmt.Sprintf("GID %d on %s: %s", c.GID.Index, c.Name(), deviceAdvice(selected, gid))
		}
	}
	return ""
}

// deviceAdvice names the one value of rdma-device that matches both the ports and the GID index.
func deviceAdvice(selected []verbs.Choice, gid Value) string {
	picks := names(selected)
	for i, c := range selected {
		if gid.isSet() && c.Port.Link == verbs.Ethernet {
			picks[i] += "/" + strconv.Itoa(gid.Number)
		}
	}
	return "set rdma-device to " + strings.Join(picks, ",")
}

// ncclSelects reads [^][=]LIST. The names are prefixes, unless "=" asks for whole names.
func ncclSelects(value string, c verbs.Choice) bool {
	list, excludes := strings.CutPrefix(value, "^")
	list, whole := strings.CutPrefix(list, "=")
	return contains(list, c, whole) != excludes
}

// listSelects reads [^]LIST with whole names.
func listSelects(value string, c verbs.Choice) bool {
	list, excludes := strings.CutPrefix(value, "^")
	return contains(list, c, true) != excludes
}

// contains reports whether a list of NAME[:PORT] has a port. It ignores the rail and the plane that NCCL
// allows after the port.
func contains(list string, c verbs.Choice, whole bool) bool {
	for item := range strings.SplitSeq(list, ",") {
		name, rest, _ := strings.Cut(strings.TrimSpace(item), ":")
		port, _, _ := strings.Cut(rest, ":")
		named := name == c.Device.Name || !whole && name != "" && strings.HasPrefix(c.Device.Name, name)
		if named && (port == "" || port == strconv.Itoa(c.Port.Number)) {
			return true
		}
	}
	return false
}
