package verbs

import "testing"

// SoftConfig returns the configuration of a host with two RoCE cards, a0 and a1, for a node that starts its own provider.
func SoftConfig(t *testing.T) Config {
	return Config{Sysfs: softTree(t, "a", 2).root, fabric: newSoft()}
}
