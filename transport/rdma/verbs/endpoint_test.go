package verbs

import (
	"net/netip"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"kvferry/transport/rdma/verbs/control"
)

func rail(name string, link LinkLayer, kind GIDType, address string) *control.Rail {
	a := netip.MustParseAddr(address).As16()
	return &control.Rail{Name: name, Link: uint32(link), Type: uint32(kind), Gid: a[:]}
}

// kindsOfRails holds one rail from each compatibility class.
var kindsOfRails = []*control.Rail{
	rail("ib", InfiniBand, TypeIB, "fe80::1"),
	rail("v1-ipv6", Ethernet, TypeRoCEv1, "fe80::1"),
	rail("v1-ipv4", Ethernet, TypeRoCEv1, "10.0.0.1"),
	rail("v2-ipv6", Ethernet, TypeRoCEv2, "2001:db8::1"),
	rail("v2-ipv4", Ethernet, TypeRoCEv2, "10.0.0.1"),
}

func TestReadEndpoint(t *testing.T) {
	good := func() *control.Endpoint {
		return &control.Endpoint{Address: "10.0.0.1:7000", Rails: []*control.Rail{rail("a:1", InfiniBand, TypeIB, "fe80::1"), rail("b:1", Ethernet, TypeRoCEv2, "10.0.0.1")}}
	}
	raw := func(change func(e *control.Endpoint)) []byte {
		e := good()
		change(e)
		b, err := proto.Marshal(e)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	if e, err := readEndpoint(raw(func(*control.Endpoint) {})); err != nil || !proto.Equal(e, good()) {
		t.Errorf("got %v, error %v", e, err)
	}
	for want, b := range map[string][]byte{
		"verbs: endpoint: proto:":                                         {0xff},
		"verbs: endpoint: address: ":                                      raw(func(e *control.Endpoint) { e.Address = "10.0.0.1" }),
		"missing port in address":                                         nil,
		"verbs: endpoint: it has 0 rails, want 1 to 63":                   raw(func(e *control.Endpoint) { e.Rails = nil }),
		"verbs: endpoint: it has 64 rails, want 1 to 63":                  raw(func(e *control.Endpoint) { e.Rails = make([]*control.Rail, 64) }),
		"verbs: endpoint: rail 1: its GID has 0 bytes, want 16":           raw(func(e *control.Endpoint) { e.Rails[1].Gid = nil }),
		"verbs: endpoint: rail 0: its GID has 15 bytes, want 16":          raw(func(e *control.Endpoint) { e.Rails[0].Gid = e.Rails[0].Gid[1:] }),
		"verbs: endpoint: rail 0: its GID has 17 bytes, want 16":          raw(func(e *control.Endpoint) { e.Rails[0].Gid = append(e.Rails[0].Gid, 1) }),
		"verbs: endpoint: rail 1: its link is 0, want 1 or 2":             raw(func(e *control.Endpoint) { e.Rails[1].Link = 0 }),
		"verbs: endpoint: rail 1: its link is 3, want 1 or 2":             raw(func(e *control.Endpoint) { e.Rails[1].Link = 3 }),
		"verbs: endpoint: rail 1: its link is 258, want 1 or 2":           raw(func(e *control.Endpoint) { e.Rails[1].Link = 258 }),
		"verbs: endpoint: rail 1: its GID is of type 3, want at most 2":   raw(func(e *control.Endpoint) { e.Rails[1].Type = 3 }),
		"verbs: endpoint: rail 1: its GID is of type 257, want at most 2": raw(func(e *control.Endpoint) { e.Rails[1].Type = 257 }),
	} {
		if e, err := readEndpoint(b); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, error %v; want %q", e, err, want)
		}
	}
}

func TestOnlyRailsOfTheSameClassAreCompatible(t *testing.T) {
	errors := map[[2]string]string{
		{"ib", "v2-ipv4"}:      "ib and v2-ipv4: one is InfiniBand, the other Ethernet",
		{"v1-ipv4", "v2-ipv4"}: "v1-ipv4 and v2-ipv4: GIDs are RoCE v1 and RoCE v2: name an index on one side (DEVICE:PORT/GID)",
		{"v2-ipv6", "v2-ipv4"}: "v2-ipv6 and v2-ipv4: GIDs are IPv6 and IPv4: name an index on one side (DEVICE:PORT/GID)",
		{"v1-ipv6", "v1-ipv4"}: "v1-ipv6 and v1-ipv4: GIDs are link-local IPv6 and IPv4: name an index on one side (DEVICE:PORT/GID)",
	}
	for i, a := range kindsOfRails {
		for k, b := range kindsOfRails {
			err := fit(a, b)
			if (err == nil) != (i == k) {
				t.Errorf("%s and %s: got error %v", a.Name, b.Name, err)
			}
			want := errors[[2]string{a.Name, b.Name}]
			if want != "" && (err == nil || err.Error() != want) {
				t.Errorf("got error %v, want %s", err, want)
			}
			if pairs, e := rankPairs([]*control.Rail{a}, []*control.Rail{b}, make([]netip.Prefix, 1)); err != nil && (e == nil || e.Error() != "verbs: no local RDMA port is compatible with any of the peer's: "+err.Error()) {
				t.Errorf("got %v, error %v", pairs, e)
			}
		}
	}
	for name, pair := range map[string][2]*control.Rail{
		"link-local with global":             {rail("", Ethernet, TypeRoCEv2, "fe80::1"), rail("", Ethernet, TypeRoCEv2, "2001:db8::1")},
		"InfiniBand in different subnets":    {rail("", InfiniBand, TypeIB, "fe80::1"), rail("", InfiniBand, TypeIB, "fec0::1")},
		"InfiniBand whose GID reads as IPv4": {rail("", InfiniBand, TypeIB, "::ffff:1.2.3.4"), rail("", InfiniBand, TypeIB, "fe80::1")},
	} {
		if err := fit(pair[0], pair[1]); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
