// Package fabricenv reads the environment variables of Mori, Mooncake, UCX and NCCL, which operators have tuned for
// their fabric. It finds the traffic class and the service level in them, and compares them with a node's RDMA settings.
package fabricenv

import (
	"fmt"
	"slices"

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
	add(key, partition(h, key))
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

// partitionBits masks the bit of a key that says whether a member is full or limited. It is also the
// default partition, which subnet managers put at index 0.
const partitionBits = 0x7fff

func (h Host) hasPartitions() bool {
	return slices.ContainsFunc(h.Used, func(c verbs.Choice) bool { return c.Port.Link == verbs.InfiniBand })
}

// partition compares a variable that holds either a partition key or its index.
func partition(h Host, theirs Value) string {
	if theirs.Variable == "MC_PKEY_INDEX" || theirs.Variable == "NCCL_IB_PKEY" {
		return partitionIndex(h, theirs.Number)
	}
	return partitionKey(h, theirs.Number)
}

func partitionKey(h Host, theirs int) string {
	key, ours := h.Config.PartitionKey, fmt.Sprintf("partition key %#x", h.Config.PartitionKey)
	if key == 0 {
		key, ours = partitionBits, "the partition key at index 0"
	}
	if !h.hasPartitions() || key&partitionBits == theirs&partitionBits {
		return ""
	}
	return fmt.Sprintf("%s: set rdma-partition-key to %#x", ours, theirs)
}

// partitionIndex does not know the ports' tables, so it assumes that a key that is set is the right one.
func partitionIndex(h Host, theirs int) string {
	if !h.hasPartitions() || theirs == 0 || h.Config.PartitionKey != 0 {
		return ""
	}
	return fmt.Sprintf("the partition key at index 0: set rdma-partition-key to the key in /sys/class/infiniband/%s/ports/%d/pkeys/%d",
		h.Used[0].Device.Name, h.Used[0].Port.Number, theirs)
}
