package verbs

import (
	"fmt"
	"slices"
	"strings"
)

// describePartition names the partition of an InfiniBand port.
func (u *usable) describePartition() string {
	switch {
	case !u.partitionKey.Valid():
		return fmt.Sprintf("the partition key at index %d", u.partition)
	case !u.partitionKey.Full():
		return fmt.Sprintf("partition key %s (limited member)", u.partitionKey)
	}
	return fmt.Sprintf("partition key %s", u.partitionKey)
}

// inPartitionsLocked adds the partitions of the InfiniBand cards to an error of connecting. A port drops the packets of
// another partition without a reply, so the card's own error cannot name that cause.
func inPartitionsLocked(err error, cards ...*card) error {
	var names []string
	for _, c := range cards {
		if name := c.describePartition(); !c.ethernet && c.down == "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return err
	}
	return fmt.Errorf("%w; this node uses %s: both ports need the same partition, one of them as a full member (rdma-partition-key)",
		err, strings.Join(names, " and "))
}
