// Command devicenode is the kvferry program for tests of the direct path without an RDMA card. Its only provider
// is tcp on the loopback interface, which reaches simulated device memory.
package main

import (
	"kvferry/internal/cli"
	"kvferry/node"
	"kvferry/tests/support/device"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
)

func main() {
	cli.Adapt = func(c *node.Config) error {
		p, err := tcp.Listen(tcp.Config{Bind: "127.0.0.1:0"})
		if err == nil {
			c.Embed.Providers = []rdma.Provider{device.Reach(p)}
		}
		return err
	}
	cli.Main("")
}
