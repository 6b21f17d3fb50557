package cluster

import (
	"reflect"
	"testing"

	"kvferry/tests/released"
)

// Nodes of two releases exchange this JSON during a rolling update.
func TestReleasedKeysOfAComplaintStay(t *testing.T) {
	released.Check(t, "gossip.txt", released.Keys("a complaint", reflect.TypeFor[complaint]()), nil)
}
