package paths

import (
	"cmp"
	"slices"

	"kvferry/messages"
)

// HostMemory is why the setting auto leaves a pair unchecked. Its bytes cross no network and no card.
const HostMemory = "host memory over shm needs verify=all"

// Nodes is a list of nodes. Events hold it by pointer, so that they stay comparable.
type Nodes []messages.Node

// Has reports whether the list has a node. s may be nil.
func (s *Nodes) Has(n messages.Node) bool { return s != nil && slices.Contains(*s, n) }

// Unchecked returns why the rooms of two engines are not verified, or "". sameHost is set if their link has the
// provider SameHost. Any other link may cross a network, and the checksum of TCP has only 16 bits.
func Unchecked(source, target Memory, sameHost bool) string {
	switch prefill, decode := source.WhyUnchecked(), target.WhyUnchecked(); {
	case prefill != "" && prefill == decode:
		return prefill
	case prefill != "":
		return "prefill: " + prefill
	case decode != "":
		return "decode: " + decode
	case source.Verify == messages.Verify_VERIFY_ALL, target.Verify == messages.Verify_VERIFY_ALL:
		return ""
	case !sameHost:
		return ""
	}
	return HostMemory
}

// WhyUnchecked returns why no room of the engine is verified, whatever the other side is, or "".
func (m Memory) WhyUnchecked() string {
	switch {
	case len(m.Regions) == 0: // the rank has nothing to sum
		return ""
	case m.Verify == messages.Verify_VERIFY_OFF:
		return "the setting verify is off"
	default:
		return messages.CutText(m.Unsummed, WhyBytesMost)
	}
}

// Verifies returns what an engine's description says of the setting verify.
func (p *Policy) Verifies(onGPU bool) messages.Verify {
	if v := cmp.Or(p.Verify, messages.Verify_VERIFY_AUTO); v == messages.Verify_VERIFY_OFF || !onGPU && !p.RequireVerified {
		return v
	}
	return messages.Verify_VERIFY_ALL
}
