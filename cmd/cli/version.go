package cli

import (
	"cmp"
	"fmt"

	"github.com/spf13/cobra"

	"kvferry/internal/kernel"
	"kvferry/internal/release"
	"kvferry/messages"
	"kvferry/node/socket"
)

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the release, its commit, its protocols and whether it has RDMA",
		Args:  cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			_, err := fmt.Fprintln(c.OutOrStdout(), describeVersion())
			return err
		},
	}
}

func describeVersion() string {
	build := "built with RDMA"
	switch {
	case !kernel.IsLinux:
		build = "built without RDMA: a " + kernel.Portable
	case !release.RDMA:
		build = "built without RDMA"
	}
	return fmt.Sprintf("kvferry %s (commit %s), node protocols %d-%d, engine protocol %d, %s",
		release.Number, cmp.Or(release.Commit(), "unknown"), messages.ProtocolVersionMin, messages.ProtocolVersion, socket.Version, build)
}
