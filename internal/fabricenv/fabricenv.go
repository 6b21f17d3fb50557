// Package fabricenv compares a node's RDMA settings with the environment variables of NCCL, UCX, Mooncake
// and Mori. Operators have tuned those for their fabric, but a node does not follow them.
package fabricenv

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"kvferry/transport/rdma/verbs"
)

// Host is what a node uses.
type Host struct {
	Config verbs.Config
	Used   []verbs.Choice
	Spare  []verbs.Choice // the other ports that rdma-device could name
}

// A rule compares the value of a variable with a host. It returns what the node does instead and how to
// change that, or "" if they agree.
type rule func(h Host, value string) string

var variables = []struct {
	name    string
	compare rule
}{
	{"NCCL_IB_HCA", ports(ncclSelects)},
	{"UCX_NET_DEVICES", ports(listSelects)},
	{"MC_TE_FILTERS", ports(listSelects)},
	{"MORI_RDMA_DEVICES", ports(listSelects)},

	{"NCCL_IB_TC", number(trafficClass)},
	{"UCX_IB_TRAFFIC_CLASS", number(trafficClass)},
	{"MC_IB_TC", number(trafficClass)},
	{"MORI_RDMA_TC", number(trafficClass)},
	{"MORI_IO_TC", number(trafficClass)},

	{"NCCL_IB_SL", number(serviceLevel)},
	{"UCX_IB_SL", number(serviceLevel)},
	{"MC_IB_SL", number(serviceLevel)},
	{"MORI_RDMA_SL", number(serviceLevel)},
	{"MORI_IO_SL", number(serviceLevel)},

	{"NCCL_IB_GID_INDEX", number(gidIndex)},
	{"UCX_IB_GID_INDEX", number(gidIndex)},
	{"MC_GID_INDEX", number(gidIndex)},
	{"MORI_IB_GID_INDEX", number(gidIndex)},

	{"NCCL_IB_PKEY", number(partitionIndex)},
	{"NCCL_IB_PKEY_VALUE", number(partitionKey)},
	{"UCX_IB_PKEY", number(partitionKey)},
	{"MC_PKEY_INDEX", number(partitionIndex)},
}

// AnySet reports whether any of the variables is set.
func AnySet(getenv func(string) string) bool {
	for _, v := range variables {
		if getenv(v.name) != "" {
			return true
		}
	}
	return false
}

// Differences returns a sentence for each variable that is set and differs from what the node uses.
func (h Host) Differences(getenv func(string) string) (all []string) {
	if len(h.Used) == 0 {
		return nil
	}
	for _, v := range variables {
		if value := strings.TrimSpace(getenv(v.name)); value != "" && !setForEachGPU(getenv, v.name) {
			if ours := v.compare(h, value); ours != "" {
				all = append(all, fmt.Sprintf("%s is %q, but KVFerry uses %s", v.name, value, ours))
			}
		}
	}
	return all
}

// number makes a rule for a numeric variable. The libraries take "auto" or -1 for their default, which
// says nothing about the fabric.
func number(compare func(Host, int) string) rule {
	return func(h Host, value string) string {
		n, err := strconv.ParseUint(value, 0, 16)
		if err != nil {
			return ""
		}
		return compare(h, int(n))
	}
}

func trafficClass(h Host, theirs int) string {
	for _, c := range h.Used {
		if ours := h.Config.TrafficClassOf(c); c.Port.Link == verbs.Ethernet && ours != theirs {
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

// gidIndex compares only RoCE ports, because the index chooses their address and RoCE version.
func gidIndex(h Host, theirs int) string {
	var ours string
	var picks []string
	for _, c := range h.Used {
		if c.Port.Link != verbs.Ethernet {
			picks = append(picks, c.Name())
			continue
		}
		if ours == "" && c.GID.Index != theirs {
			ours = fmt.Sprintf("GID %d on %s", c.GID.Index, c.Name())
		}
		picks = append(picks, fmt.Sprintf("%s/%d", c.Name(), theirs))
	}
	if ours == "" {
		return ""
	}
	return ours + ": set rdma-device to " + strings.Join(picks, ",")
}

// partitionBits masks the bit of a key that says whether a member is full or limited. It is also the
// default partition, which subnet managers put at index 0.
const partitionBits = 0x7fff

func (h Host) hasPartitions() bool {
	return slices.ContainsFunc(h.Used, func(c verbs.Choice) bool { return c.Port.Link == verbs.InfiniBand })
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
