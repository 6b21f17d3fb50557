package fabricenv

import (
	"slices"
	"strconv"
	"strings"

	"kvferry/transport/rdma/verbs"
)

// Spare returns the ports of devices that are not among used, but are active and can be opened.
func Spare(devices []verbs.Device, used []verbs.Choice, opens func(verbs.Choice) bool) (spare []verbs.Choice) {
	for _, d := range devices {
		usable, _, _ := verbs.Choose(devices, []verbs.Pick{{Device: d.Name, GID: -1}}) // an error means that it has no usable port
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

// ports makes a rule for a variable that selects ports. Ports that the node could not use do not count, and
// neither does the order.
func ports(selects func(value string, c verbs.Choice) bool) rule {
	return func(h Host, value string) string {
		if value == "all" { // UCX's default, which says nothing about the fabric
			return ""
		}
		ours := names(h.Used)
		theirs := names(slices.DeleteFunc(slices.Concat(h.Used, h.Spare), func(c verbs.Choice) bool { return !selects(value, c) }))
		switch {
		case slices.Equal(theirs, ours):
			return ""
		case len(theirs) == 0:
			return strings.Join(ours, ",") + ": the variable selects no usable port; set rdma-device if others are meant"
		}
		return strings.Join(ours, ",") + ": set rdma-device to " + strings.Join(theirs, ",")
	}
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
