// Package fabricenv reads the environment variables of Mori, Mooncake, UCX and NCCL, which operators have tuned for
// their fabric. It finds the traffic class and the service level in them, and compares them with a node's RDMA settings.
package fabricenv

import (
	"cmp"
	"fmt"
	"slices"

	"kvferry/internal/partition"
	"kvferry/transport/rdma/verbs"
)

// Host is what a node uses.
type Host struct {
	Config verbs.Config
	Used   []verbs.Choice
	Spare  []verbs.Choice // the other ports that rdma-device could name
}

// AnySet reports whether any of the variables is set.
func AnySet(getenv func(string) string) bool {
	for _, v := range slices.Concat(deviceVariables, gidVariables, classVariables, levelVariables, partitionVariables) {
		if getenv(v.name) != "" {
			return true
		}
	}
	return false
}

// Differences returns a sentence for each setting that differs from the variable that counts for it. All of their
// advice can be followed at once.
func (h Host) Differences(getenv func(string) string) (all []string) {
	if len(h.Used) == 0 {
		return nil
	}
	// ours says what the node does instead and how to change that. It is "" if they agree.
	add := func(theirs Value, ours string) {
		if theirs.isSet() && ours != "" {
			all = append(all, fmt.Sprintf("%s is %q, but KVFerry uses %s", theirs.Variable, theirs.text, ours))
		}
	}
	devices, gid := first(getenv, deviceVariables, anyNumber), first(getenv, gidVariables, anyNumber)
	class, level, key := TrafficClass(getenv), ServiceLevel(getenv), first(getenv, partitionVariables, anyNumber)
	selected := h.selectedBy(devices)
	add(devices, ports(h, selected, gid))
	add(class, trafficClass(h, class.Number))
	add(level, serviceLevel(h, level.Number))
	add(gid, gidIndex(h, selected, gid))
	add(key, partitionKey(h, key))
	return all
}

// ecnBits are the bits of a traffic class that signal congestion. They do not choose a switch's queue.
const ecnBits = 0b11

func trafficClass(h Host, theirs int) string {
	for _, c := range h.Used {
		if ours := h.Config.TrafficClassOf(c); c.Port.Link == verbs.Ethernet && ours&^ecnBits != theirs&^ecnBits {
			return fmt.Sprintf("traffic class %d on %s: set rdma-traffic-class to %d", ours, c.Name(), theirs)
		}
	}
	return ""
}

func serviceLevel(h Host, theirs int) string {
	if h.Config.ServiceLevel == theirs {
		return ""
	}
	return fmt.Sprintf("service level %d: set rdma-service-level to %d", h.Config.ServiceLevel, theirs)
}

// partitionKey compares a variable that holds either a partition key or its index with the key of each InfiniBand port.
func partitionKey(h Host, theirs Value) string {
	for _, c := range h.Used {
		if !theirs.isSet() || c.Port.Link != verbs.InfiniBand {
			continue
		}
		keys := partition.Read(cmp.Or(h.Config.Sysfs, "/sys"), c.Device.Name, c.Port.Number)
		if ours := partitionOfPort(c, keys, partition.Key(h.Config.PartitionKey), theirs); ours != "" {
			return ours
		}
	}
	return ""
}

func partitionOfPort(c verbs.Choice, keys partition.Table, setting partition.Key, theirs Value) string {
	index, err := keys.Choose(setting)
	if err != nil || len(keys) == 0 {
		return partitionWithoutTable(c, setting, theirs)
	}
	wanted := partition.Key(theirs.Number)
	if theirs.isPartitionIndex() {
		wanted = keys.At(theirs.Number)
	}
	ours := fmt.Sprintf("partition key %s on %s", keys[index], c.Name())
	switch advised, err := keys.Choose(wanted); {
	case !wanted.Valid() || err != nil:
		return ours + ": the variable selects none of that port's keys"
	case keys[index].Matches(wanted):
		return ""
	case !keys[advised].Full():
		return fmt.Sprintf("%s: the port is a limited member of the variable's partition, %s, and would reach only full members there", ours, keys[advised])
	}
	return fmt.Sprintf("%s: set rdma-partition-key to %#x", ours, uint16(wanted))
}

// partitionWithoutTable handles a port whose keys cannot be read. It assumes that index 0 holds the default partition, and
// that a key that is set is at the variable's index.
func partitionWithoutTable(c verbs.Choice, setting partition.Key, theirs Value) string {
	ours := "the partition key at index 0"
	if setting != 0 {
		ours = fmt.Sprintf("partition key %s", setting)
	}
	switch {
	case theirs.isPartitionIndex() && theirs.Number != 0 && setting == 0:
		return fmt.Sprintf("%s: set rdma-partition-key to the key in /sys/class/infiniband/%s/ports/%d/pkeys/%d", ours, c.Device.Name, c.Port.Number, theirs.Number)
	case theirs.isPartitionIndex() || cmp.Or(setting, partition.Default).Matches(partition.Key(theirs.Number)):
		return ""
	}
	return fmt.Sprintf("%s: set rdma-partition-key to %#x", ours, theirs.Number)
}

func (v Value) isPartitionIndex() bool {
	return v.Variable == "MC_PKEY_INDEX" || v.Variable == "NCCL_IB_PKEY"
}
