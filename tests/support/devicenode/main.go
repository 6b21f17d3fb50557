// Command devicenode is the kvferry program for tests of the direct path without an RDMA card. Its only provider
// is tcp on the loopback interface, which reaches simulated device memory. SIMULATED_GPU_SYSFS names a folder
// that stands in for /sys.
package main

import (
	"os"

	"kvferry/internal/cli"
	"kvferry/node"
	"kvferry/tests/support/device"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
)

func main() {
	cli.Adapt = func(c *node.Config) error {
		c.Verbs.Sysfs = os.Getenv("SIMULATED_GPU_SYSFS")
		p, err := tcp.Listen(tcp.Config{Bind: "127.0.0.1:0"})
		if err == nil {
			c.Embed.Providers = []rdma.Provider{device.Moving(device.Reach(p), c.Verbs.Sysfs)}
		}
		return err
	}
	cli.Main("")
}
