package paths

import (
	"slices"

	"kvferry/messages"
	"kvferry/transport/reads"
)

// The providers for RDMA cards. They share a port, so a node starts at most one of them.
const (
	Card = "verbs" // InfiniBand and RoCE
	EFA  = "efa"   // it reads rings, and has no direct path
)

// IsCard reports whether a provider uses RDMA cards.
func IsCard(provider string) bool { return provider == Card || provider == EFA }

// MissesCards reports whether two engines use TCP although both nodes have RDMA cards of one kind.
func MissesCards(source, target Memory, provider string) bool {
	return provider == "tcp" && shareCards(source, target)
}

// WhyBySocket explains that a link of efa carries two engines' payload over TCP because of a refused ring, or returns "".
func WhyBySocket(source, target Memory, provider string) string {
	const why = "'s NICs have refused its ring, so efa sends the payload over TCP: check ulimit -l and that node's log"
	switch {
	case provider != EFA:
	case RefusedByEFA(source.last()):
		return "prefill" + why
	case RefusedByEFA(target.last()):
		return "decode" + why
	}
	return ""
}

// RefusedByEFA reports whether EFA's cards have refused to register a region.
func RefusedByEFA(r *messages.Region) bool {
	return slices.ContainsFunc(r.GetKeys(), func(k *messages.RegionKey) bool {
		return k.GetProvider() == EFA && string(k.GetOpaque()) == reads.Refused
	})
}

// shareCards reports whether two nodes have the same provider for cards. Nodes that do not know EFA get the same answer.
func shareCards(a, b Memory) bool {
	return a.hasProvider(Card) && b.hasProvider(Card) || a.hasProvider(EFA) && b.hasProvider(EFA)
}

func (m Memory) hasProvider(name string) bool {
	return slices.ContainsFunc(m.last().GetKeys(), func(k *messages.RegionKey) bool { return k.GetProvider() == name })
}

// CardSettings are the settings that decide between the providers for cards.
type CardSettings struct {
	Policy       Policy
	Providers    []string // empty for the default
	Certificates bool
	OtherDevices bool // rdma-device names devices, and none of them is EFA's
}

// WhyNotEFA returns why a host with EFA's cards must not use them, or "". Its other devices do not count: AWS adds some
// that only manage NVLink.
func (s CardSettings) WhyNotEFA() string {
	named := slices.Contains(s.Providers, EFA)
	required := s.Policy.Slowest()
	switch {
	case !named && len(s.Providers) > 0:
		return "the setting providers leaves it out"
	case s.OtherDevices:
		return "the setting rdma-device names other devices"
	case required == Card:
		return "the setting require asks for verbs"
	case !named && s.Certificates:
		return "it does not encrypt its payload, so with certificates the setting providers must name it"
	case required == EFA, named && !slices.Contains(s.Providers, Card):
		return ""
	case s.Policy.RequireDirect:
		return "the setting require asks for the direct path, which only verbs has"
	case s.Policy.NoRing && !s.Policy.NoDirect:
		return "the setting paths asks for the direct path, which only verbs has"
	}
	return ""
}
