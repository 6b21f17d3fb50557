package settings

import (
	"strings"
	"testing"

	"kvferry/cluster"
)

// Default names differ between the nodes of a host. They are stable across restarts if the port is
// fixed.
func TestNodesOfOneHostHaveDifferentNames(t *testing.T) {
	long := strings.Repeat("h", cluster.NameMax)
	for _, c := range []struct{ host, bind, want string }{
		{"host", "0.0.0.0:7946", "host"},
		{"host", "0.0.0.0:7950", "host-7950"},
		{"host", "[::1]:7950", "host-7950"},
		{"host", "127.0.0.1:0", "host-0000002a"},
		{long, "127.0.0.1:0", long[:cluster.NameMax-9] + "-0000002a"},
		{"", "0.0.0.0:7950", ""},
		{"my host", "0.0.0.0:7946", ""},
		{"höst", "0.0.0.0:7950", ""},
		{"host", "nonsense", "host"},
	} {
		if got := defaultName(c.host, c.bind, 42); got != c.want {
			t.Errorf("%q at %s: got %q, want %q", c.host, c.bind, got, c.want)
		}
	}
}
