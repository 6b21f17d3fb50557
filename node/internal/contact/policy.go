// Package contact lets a node join the prefill server that a request names. Clients can write that address, so
// the package decides which addresses are dialed, and how often.
package contact

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Policy says which addresses a node may dial on a request's word.
type Policy struct {
	// Keyed is set if gossip is encrypted with the operator's key. An address then gets only the cluster's name and ciphertext, and
	// cannot answer without the key.
	Keyed bool

	// Networks, if there are any, hold all allowed addresses, with or without a key.
	Networks []netip.Prefix
}

// ParseNetworks parses networks such as 10.0.0.0/8. A single address is a network of its own.
func ParseNetworks(texts []string) (all []netip.Prefix, err error) {
	for _, text := range texts {
		network, err := netip.ParsePrefix(text)
		if ip, notIP := netip.ParseAddr(text); notIP == nil {
			network, err = ip.Unmap().Prefix(ip.Unmap().BitLen())
		}
		if err != nil || network.Addr().Is4In6() {
			return nil, fmt.Errorf("contact networks: got %q, want a network such as 10.0.0.0/8 or fd00::/8", text)
		}
		all = append(all, network.Masked())
	}
	return all, nil
}

// Remedy says how servers on several hosts get to meet.
const Remedy = "give all servers the same KVFERRY_GOSSIP_KEY_FILE, or set KVFERRY_CONTACT_NETWORKS on both roles, with all servers' networks"

// errClosed also reaches the users of one host, whose nodes have failed to meet by themselves.
var errClosed = errors.New("this node contacts no address from a request: " + Remedy + ". " + OnOneHost)

// OnOneHost is the remedy for servers that need no setting.
const OnOneHost = "If they all run on this host with neither, it is enough to restart them together, as one user with one writable TMPDIR"

// open returns an error if the policy allows no address at all. Not even a name is looked up then.
func (p Policy) open() error {
	if !p.Keyed && len(p.Networks) == 0 {
		return errClosed
	}
	return nil
}

// destination returns the address that a client reaches if it dials ip. A router may be given the wildcard on which prefill listens.
func destination(ip netip.Addr) netip.Addr {
	switch ip.Unmap() {
	case netip.IPv4Unspecified():
		return netip.AddrFrom4([4]byte{127, 0, 0, 1})
	case netip.IPv6Unspecified():
		return netip.IPv6Loopback()
	}
	return ip
}

// check returns why an address must not be dialed, or nil.
func (p Policy) check(ip netip.Addr) error {
	ip = ip.Unmap()
	switch {
	case ip.Zone() != "" || !ip.IsGlobalUnicast() && !ip.IsLoopback(): // clouds serve credentials at a link-local address
		return errors.New("the address is link-local, multicast or a wildcard, which no node contacts")
	case len(p.Networks) > 0 && !slices.ContainsFunc(p.Networks, func(n netip.Prefix) bool { return n.Contains(ip) }):
		return errors.New("the address is outside KVFERRY_CONTACT_NETWORKS: add the servers' network there")
	}
	return p.open()
}

// choose returns the addresses of a host that are dialed, or why there are none.
func (p Policy) choose(all []netip.Addr) (chosen []netip.Addr, err error) {
	err = errors.New("the name has no address")
	for _, ip := range all {
		if refusal := p.check(ip); refusal != nil {
			err = refusal
		} else if len(chosen) < addressesMost {
			chosen = append(chosen, ip.Unmap())
		}
	}
	if len(chosen) > 0 {
		return chosen, nil
	}
	return nil, err
}

// isName reports whether text can be a DNS name.
func isName(text string) bool {
	return text != "" && !strings.ContainsFunc(text, func(r rune) bool {
		return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '.' || r == '-' || r == '_')
	})
}
