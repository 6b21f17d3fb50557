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
		{gpu("a", "a", "", ""), gpu("a", "a", "", ""), "", "the engines share a GPU: set KVFERRY_PATHS=default,peer on both servers"},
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
		{gpu("a", "ab", "x", ""), gpu("b", "ab", "x", ""), "", `NVLink or xGMI, which is off: set KVFERRY_PATHS=default,peer on both servers, after a test with "python -m kvferry.selftest`},
		{gpu("a", "ab", "", "peer"), gpu("b", "ab", "", ""), "", "KVFERRY_PATHS=default,peer on decode"},
		{gpu("a", "ab", "", ""), gpu("b", "ab", "", "peer"), "", "KVFERRY_PATHS=default,peer on prefill"},
		{gpu("a", "ab", "x", "peer"), gpu("c", "cd", "x", "peer"), "", "KVFERRY_PATHS=default,fabric on both servers"},
		{gpu("a", "ab", "x", both), gpu("b", "ab", "x", "peer"), "", "KVFERRY_PATHS=default,fabric on decode"},
		{gpu("a", "ab", "x", "fabric"), gpu("b", "ab", "x", ""), "", "KVFERRY_PATHS=default,fabric on decode"},
		{gpu("a", "ab", "x", ""), gpu("b", "ab", "x", "fabric"), "", "KVFERRY_PATHS=default,fabric on prefill"},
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

func TestOnlyVerifiedEnginesOnOneGPUShareItAndOnlyOverSharedMemory(t *testing.T) {
	offering := func(id, domain, allowed string) Memory {
		m := gpu(id, "ab", domain, allowed)
		m.Links.Shares = true
		return m
	}
	a, unsummed := offering("a", "", ""), offering("a", "", "")
	unsummed.Unsummed = "no Triton"
	for name, c := range map[string]struct {
		from, to Memory
		provider string
		want     bool
	}{
		"one GPU":                    {a, a, SameHost, true},
		"prefill names peer":         {offering("a", "", "peer"), a, SameHost, true},
		"two GPUs with NVLink":       {a, offering("b", "", ""), SameHost, false},
		"a NIC":                      {a, a, Card, false},
		"two network namespaces":     {a, a, "tcp", false},
		"prefill makes no offer":     {gpu("a", "ab", "", ""), a, SameHost, false},
		"decode makes no offer":      {a, gpu("a", "ab", "", ""), SameHost, false},
		"decode cannot verify":       {a, unsummed, SameHost, false},
		"prefill exports for fabric": {offering("a", "x", "fabric"), a, SameHost, false},
	} {
		if got := SharesGPU(c.from, c.to, c.provider); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestAListOrADemandWithdrawsTheOfferToShareAGPU(t *testing.T) {
	for _, c := range []struct {
		allowed, required string
		want              bool
	}{
		{"", "", true}, {"default,fabric", "", true}, {"", "verified", true}, {"ring,peer", "tcp", true},
		{"direct,ring", "", false}, {"ring", "", false}, {"peer", "", false}, {"", "direct", false}, {"", "tcp", false},
	} {
		items := func(text string) []string { return strings.FieldsFunc(text, func(r rune) bool { return r == ',' }) }
		p, err := Parse(items(c.allowed), items(c.required), "", []string{SameHost, "tcp"})
		if err != nil || p.Shares() != c.want {
			t.Errorf("%+v: got %t, %v", c, p.Shares(), err)
		}
	}
}
