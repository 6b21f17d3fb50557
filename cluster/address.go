package cluster

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// lookWait limits a DNS lookup while a node starts.
const lookWait = 2 * time.Second

// machine answers questions about addresses. Tests replace it.
type machine struct {
	local  func() ([]net.Addr, error)                      // all local addresses
	route  func(to string) (netip.Addr, error)             // the source address of packets to host:port
	lookup func(name string) (all []netip.Addr, err error) // the addresses of a host
}

var thisMachine = machine{net.InterfaceAddrs, routeTo, lookupHost}

// routeTo asks the kernel. Nothing is sent.
func routeTo(to string) (netip.Addr, error) {
	c, err := (&net.Dialer{Timeout: lookWait}).Dial("udp", to)
	if err != nil {
		return netip.Addr{}, err
	}
	defer c.Close()
	return c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}

func lookupHost(name string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(context.Background(), lookWait)
	defer cancel()
	return net.DefaultResolver.LookupNetIP(ctx, "ip", name)
}

// defaultRouteTargets lists documentation addresses. No host has them, so they select the default route.
var defaultRouteTargets = []string{"192.0.2.1:9", "[2001:db8::1]:9"}

// ReachedAt returns the address to advertise for a node that listens on a wildcard. It prefers the source
// address of the route to a seed, then the only local address, then that of the default route. Otherwise it
// returns an error instead of guessing, because the first address may be a container bridge that other
// hosts cannot reach. A machine without a network gets loopback.
func ReachedAt(bind netip.Addr, seeds []string) (netip.Addr, error) {
	return thisMachine.reachedAt(bind, seeds)
}

func (m machine) reachedAt(bind netip.Addr, seeds []string) (netip.Addr, error) {
	fits := func(ip netip.Addr) bool { return ip.IsGlobalUnicast() && (ip.Is4() || bind.Is6()) }
	for _, seed := range seeds {
		if to, err := seedAddress(seed); err == nil {
			if ip, err := m.route(to); err == nil && fits(ip) {
				return ip, nil
			}
		}
	}
	addresses, err := m.local()
	if err != nil {
		return netip.Addr{}, fmt.Errorf("advertise: find the addresses of this machine: %w", err)
	}
	var all []string
	var last netip.Addr
	for _, a := range addresses {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil && fits(prefix.Addr().Unmap()) {
			last = prefix.Addr().Unmap()
			all = append(all, last.String())
		}
	}
	switch len(all) {
	case 0:
		if !slices.ContainsFunc(addresses, isForOthers) {
			return netip.AddrFrom4([4]byte{127, 0, 0, 1}), nil
		}
		return netip.Addr{}, fmt.Errorf("advertise: bind %s is a wildcard, and this machine has no address that other hosts can reach: set advertise", bind)
	case 1:
		return last, nil
	}
	for _, to := range defaultRouteTargets {
		if ip, err := m.route(to); err == nil && fits(ip) {
			return ip, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("advertise: bind %s is a wildcard, and no route selects one of %s: set advertise", bind, strings.Join(all, ", "))
}

// isForOthers reports whether other hosts could reach an address of this machine, in any version of IP.
func isForOthers(a net.Addr) bool {
	prefix, err := netip.ParsePrefix(a.String())
	return err == nil && prefix.Addr().Unmap().IsGlobalUnicast()
}

// resolve returns an address of a host name that a listener on bind can serve. Gossip carries only
// addresses.
func (m machine) resolve(name string, bind netip.Addr) (netip.Addr, error) {
	all, err := m.lookup(name)
	if err != nil {
		return netip.Addr{}, fmt.Errorf("cluster: advertise: got %q, want an IP address or the name of one: %w", name, err)
	}
	for _, ip := range all {
		if ip = ip.Unmap(); ip.Is4() || bind.Is6() {
			return ip, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("cluster: advertise: %s is %v, and bind %s accepts only IPv4: want a bind of [::]", name, all, bind)
}

// checkReach returns an error if other hosts cannot reach the advertised address.
func (m machine) checkReach(advertised netip.Addr, seeds []string) error {
	switch {
	case advertised.IsUnspecified(), advertised.IsMulticast(), advertised == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return fmt.Errorf("advertise: got %s, want an address that others can reach", advertised)
	case advertised.Is6() && advertised.IsLinkLocalUnicast():
		return fmt.Errorf("advertise: got %s, which is link-local and needs a zone: want another address", advertised)
	case !advertised.IsLoopback():
		return nil
	}
	for _, seed := range seeds {
		if m.isElsewhere(seed) {
			return fmt.Errorf("advertise: got %s, which only this machine reaches, but the join address %s is on another host: "+
				"set advertise, or bind, to an address that the other host can reach", advertised, seed)
		}
	}
	return nil
}

// isElsewhere reports whether a seed is known to be on another machine.
func (m machine) isElsewhere(seed string) bool {
	seed, err := seedAddress(seed)
	if err != nil {
		return false
	}
	host, _, _ := net.SplitHostPort(seed) // seedAddress checked it
	all, err := m.lookup(host)
	if err != nil {
		return false // the name may resolve later
	}
	return !slices.ContainsFunc(all, func(ip netip.Addr) bool { return ip.IsUnspecified() || m.has(ip) })
}

// has reports whether an address is one of this machine.
func (m machine) has(ip netip.Addr) bool {
	if ip.IsLoopback() {
		return true // the interface lists only one of the loopback addresses
	}
	all, err := m.local()
	return err == nil && slices.ContainsFunc(all, func(a net.Addr) bool {
		prefix, err := netip.ParsePrefix(a.String())
		return err == nil && prefix.Addr().Unmap() == ip.Unmap()
	})
}
