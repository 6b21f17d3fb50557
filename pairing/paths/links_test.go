package paths

import (
	"strings"
	"testing"

	"kvferry/messages"
)

// gpu returns an engine on a GPU. Each letter of linked is a GPU. allowed is the setting paths.
func gpu(id, linked, domain, allowed string) Memory {
	l := &messages.GpuLinks{Id: []byte(id), Domain: []byte(domain), Peer: strings.Contains(allowed, "peer"), Fabric: strings.Contains(allowed, "fabric")}
	for _, other := range linked {
		l.Linked = append(l.Linked, []byte{byte(other)})
	}
	return Read([]*messages.Region{{}, {SlotBytes: 16, Verify: messages.Verify_VERIFY_ALL, Links: l}})
}

func TestOnlyLinkedAndVerifiedGPUsThatBothNodesAllowReadEachOther(t *testing.T) {
	const both = "peer,fabric"
	unsummed, noChannel := gpu("b", "ab", "", "peer"), gpu("b", "ab", "", both)
	unsummed.Unsummed, noChannel.Links.Unknown = "no Triton", "no IMEX"
	onlyFabric := gpu("a", "ab", "", "fabric")
	onlyFabric.Links.Unknown = "no IMEX"
	for _, c := range []struct {
		from, to Memory
		path     Path
		why      string
	}{
		{gpu("a", "ab", "", "peer"), gpu("b", "ab", "", "peer"), Peer, ""},
		{gpu("a", "ab", "", "peer"), gpu("a", "ab", "", "peer"), Peer, ""},
		{gpu("a", "a", "", "peer"), gpu("a", "a", "", "peer"), Peer, ""},
		{gpu("a", "a", "", ""), gpu("a", "a", "", ""), "", "the engines share a GPU, but peer is not in the setting paths of both nodes"},
		{gpu("a", "a", "", ""), gpu("b", "b", "", ""), "", ""},
		{gpu("a", "a", "", "peer"), gpu("b", "b", "", "peer"), "", "no NVLink or xGMI between them"},
		{gpu("a", "", "", "peer"), gpu("a", "", "", "peer"), "", "no NVLink or xGMI between them"}, // slices under MIG
		{gpu("a", "ab", "", both), gpu("b", "ab", "", both), Peer, ""},
		{gpu("a", "ab", "x", "peer"), gpu("b", "ab", "x", both), Peer, ""},
		{gpu("a", "ab", "x", both), gpu("b", "ab", "x", both), Fabric, ""},
		{gpu("a", "", "x", "fabric"), gpu("c", "", "x", "fabric"), Fabric, ""},
		{gpu("a", "", "", ""), gpu("b", "", "", ""), "", ""},
		{gpu("a", "ab", "x", ""), gpu("c", "cd", "y", ""), "", ""},
		{Read([]*messages.Region{{}}), Read([]*messages.Region{{}}), "", ""},
		{gpu("a", "ab", "x", ""), gpu("b", "ab", "x", ""), "", `peer is not in the setting paths of both nodes; try it first with "python -m kvferry.selftest`},
		{gpu("a", "ab", "", "peer"), gpu("b", "ab", "", ""), "", "peer is not in the setting paths of decode's node"},
		{gpu("a", "ab", "", ""), gpu("b", "ab", "", "peer"), "", "peer is not in the setting paths of prefill's node"},
		{gpu("a", "ab", "x", "peer"), gpu("c", "cd", "x", "peer"), "", "fabric is not in the setting paths of both nodes"},
		{gpu("a", "ab", "x", both), gpu("b", "ab", "x", "peer"), "", "fabric is not in the setting paths of decode's node"},
		{gpu("a", "ab", "x", "fabric"), gpu("b", "ab", "x", ""), "", "fabric is not in the setting paths of decode's node"},
		{gpu("a", "ab", "x", ""), gpu("b", "ab", "x", "fabric"), "", "fabric is not in the setting paths of prefill's node"},
		{onlyFabric, onlyFabric, "", "the path fabric is not possible: at prefill, no IMEX"},
		{gpu("a", "ab", "x", both), noChannel, "", "prefill exports for the path fabric, and at decode, no IMEX"},
		{gpu("a", "ab", "x", both), gpu("c", "cd", "y", both), "", "no NVLink or xGMI between them"},
		{gpu("a", "ab", "", "peer"), unsummed, "", "only verified caches"},
		{gpu("a", "ab", "", "peer"), Read([]*messages.Region{{}}), "", "decode has no GPU, or is of a release without this path"},
	} {
		if path, why := Linked(c.from, c.to); path != c.path || !strings.Contains(why, c.why) || (why == "") != (c.why == "") {
			t.Errorf("%v to %v: got %q, %q; want %q, %q", c.from, c.to, path, why, c.path, c.why)
		}
	}
}

func TestThePathsBetweenGPUsMustBeNamedAndVerified(t *testing.T) {
	if p, err := Parse(nil, nil, "", nil); err != nil || p.Peer || p.Fabric {
		t.Errorf("by default: got %+v, %v", p, err)
	}
	if p, err := Parse([]string{"ring", "fabric"}, nil, "", nil); err != nil || p.Peer || !p.Fabric || p.NoRing || !p.NoDirect {
		t.Errorf("got %+v, %v", p, err)
	}
	if _, err := Parse([]string{"peer"}, nil, "off", nil); err == nil || !strings.Contains(err.Error(), "only if verify is not off") {
		t.Errorf("with verify off: got %v", err)
	}
}
