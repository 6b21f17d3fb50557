package ports

import (
	"fmt"
	"os"
	"testing"
)

func TestNeitherTheKernelNorAnotherTestGivesOutTheSamePorts(t *testing.T) {
	text, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range")
	if err != nil {
		t.Skip(err)
	}
	var low, high int
	if _, err := fmt.Sscan(string(text), &low, &high); err != nil {
		t.Fatal(err)
	}
	given := map[int]bool{}
	for range 30 {
		first := Free(t, most)
		for port := first; port < first+most; port++ {
			if given[port] || low <= port && port <= high {
				t.Fatalf("got port %d, want a new one outside %d to %d", port, low, high)
			}
			given[port] = true
		}
	}
}
