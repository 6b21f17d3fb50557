package paths

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"kvferry/messages"
)

// The limits of messages.GpuLinks. A name fits a SHA-256, and no host has as many GPUs.
const (
	NameBytesMost = 32
	LinkedMost    = 64
)

// Selftest is the command that tries the paths Peer and Fabric.
const Selftest = "python -m kvferry.selftest --device cuda"

// Outbox returns the path for which a prefill engine exports an outbox on its GPU, or "" if it has none. An outbox has one kind of
// handle, and a fabric handle reaches more GPUs.
func (m Memory) Outbox() Path {
	switch own := m.Links; {
	case m.WhyUnchecked() != "":
	case own.GetFabric() && len(own.GetDomain()) > 0:
		return Fabric
	case own.GetPeer() && len(own.GetLinked()) > 0:
		return Peer
	}
	return ""
}

// Linked returns the path by which two engines may go from GPU to GPU, which they prefer to all others. If there is none,
// it says why, unless the GPUs have no link and no setting asks for one.
//
// PCIe does not count as a link: drivers allow copies over it that damage bytes or hang.
func Linked(source, target Memory) (_ Path, why string) {
	from, to := source.Links, target.Links
	reaches := map[Path]bool{
		Peer:   slices.ContainsFunc(from.GetLinked(), func(id []byte) bool { return bytes.Equal(id, to.GetId()) }),
		Fabric: len(from.GetDomain()) > 0 && bytes.Equal(from.GetDomain(), to.GetDomain()),
	}
	path, unchecked := source.Outbox(), Unchecked(source, target, true)
	switch {
	case reaches[path] && target.Allows(path) && unchecked == "":
		return path, ""
	case !reaches[Peer] && !reaches[Fabric]:
		return "", whyUnlinked(from, to)
	case unchecked != "":
		return "", "only verified caches take it"
	case path == Fabric && !reaches[Fabric]:
		return "", "prefill exports for the path fabric, and " + cmp.Or(unknown("decode", to), "decode is in another NVLink domain")
	case path == "" && source.Allows(Fabric) && unknown("prefill", from) != "":
		return "", "the path fabric is not possible: " + unknown("prefill", from)
	case path == "" && reaches[Fabric] && target.Allows(Fabric):
		path = Fabric
	case !reaches[path] && reaches[Peer]:
		path = Peer
	case !reaches[path]:
		path = Fabric
	}
	lacking := "both nodes"
	if source.Allows(path) {
		lacking = "decode's node"
	} else if target.Allows(path) {
		lacking = "prefill's node"
	}
	link := "the GPUs have one"
	if bytes.Equal(from.GetId(), to.GetId()) {
		link = "the engines share a GPU"
	}
	return "", fmt.Sprintf("%s, but %s is not in the setting paths of %s; try it first with %q", link, path, lacking, Selftest)
}

// Allows reports whether the engine's node allows Peer or Fabric.
func (m Memory) Allows(p Path) bool {
	own := m.Links
	return p == Peer && own.GetPeer() || p == Fabric && own.GetFabric()
}

func whyUnlinked(from, to *messages.GpuLinks) string {
	switch {
	case !from.GetPeer() && !from.GetFabric() && !to.GetPeer() && !to.GetFabric():
		return ""
	case from == nil:
		return "prefill has no GPU, or is of a release without this path"
	case to == nil:
		return "decode has no GPU, or is of a release without this path"
	}
	why := "the GPUs have no NVLink or xGMI between them"
	if more := cmp.Or(unknown("prefill", from), unknown("decode", to)); more != "" {
		return why + " that the engines can use: " + more
	}
	return why
}

func unknown(side string, own *messages.GpuLinks) string {
	if own.GetUnknown() == "" {
		return ""
	}
	return messages.CutText("at "+side+", "+own.GetUnknown(), WhyBytesMost)
}
