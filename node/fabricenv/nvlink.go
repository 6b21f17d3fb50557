package fabricenv

import (
	"slices"
	"strings"

	"kvferry/pairing/paths"
)

// The variables that turn on NVLink in Mooncake and UCX.
var (
	nvlinkInHost = []variable{{"MC_INTRANODE_NVLINK", affirmative}}
	nvlinkInRack = []variable{{"MC_FORCE_MNNVL", affirmative}, {"UCX_CUDA_IPC_ENABLE_MNNVL", affirmative}}
)

// affirmative accepts only a clear yes, and so not UCX's "try": a fault of the link ends a server.
func affirmative(text string) (int, bool) {
	return 0, slices.Contains([]string{"1", "y", "yes", "on", "true"}, strings.ToLower(text))
}

// Link is a path over NVLink, and the first variable that asks for it.
type Link struct {
	Path     paths.Path
	Variable string
}

// NVLink returns the paths for which a variable asks.
func NVLink(getenv func(string) string) []Link {
	links := []Link{
		{paths.Peer, first(getenv, nvlinkInHost, anyNumber).Variable},
		{paths.Fabric, first(getenv, nvlinkInRack, anyNumber).Variable},
	}
	return slices.DeleteFunc(links, func(l Link) bool { return l.Variable == "" })
}
