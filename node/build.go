package node

import (
	"fmt"
	"slices"

	"kvferry/actors/observe/status"
	"kvferry/internal/release"
	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/pairing/paths"
	"kvferry/transport/rdma"
)

// buildWith describes this program, in a node that has started these providers.
func buildWith(providers []rdma.Provider) status.Build {
	b := status.Build{
		Release: release.Number, Commit: release.Commit(), RDMA: status.RDMAOff,
		Protocols: fmt.Sprintf("%d-%d", messages.ProtocolVersionMin, messages.ProtocolVersion), EngineProtocol: socket.Version,
	}
	if slices.ContainsFunc(providers, func(p rdma.Provider) bool { return paths.IsCard(p.Name()) }) {
		b.RDMA = status.RDMAOn
	} else if !release.RDMA {
		b.RDMA = status.RDMANotBuilt
	}
	return b
}
