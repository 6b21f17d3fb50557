package gate

import (
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
)

// Networks admits clients by their addresses. A nil *Networks admits all.
type Networks struct {
	admitted []netip.Prefix
	log      *zap.Logger

	mu     sync.Mutex
	warned warnings
}

// NewNetworks admits some networks, loopback, and the addresses of this host's interfaces.
func NewNetworks(networks []netip.Prefix, own []net.Addr, log *zap.Logger) *Networks {
	n := &Networks{admitted: slices.Clone(networks), log: log, warned: warnings{}}
	for _, address := range own {
		if p, err := netip.ParsePrefix(address.String()); err == nil {
			n.admitted = append(n.admitted, netip.PrefixFrom(p.Addr(), p.Addr().BitLen()))
		}
	}
	return n
}

// Admits reports whether a packet or a connection may come from an address, and warns if not.
func (n *Networks) Admits(from net.Addr) bool {
	if n == nil {
		return true
	}
	at, _ := netip.ParseAddrPort(from.String()) // no network contains an invalid address
	host := at.Addr().Unmap().WithZone("")
	if host.IsLoopback() || slices.ContainsFunc(n.admitted, func(p netip.Prefix) bool { return p.Contains(host) }) {
		return true
	}
	n.mu.Lock()
	isDue := n.warned.take(time.Now(), host)
	n.mu.Unlock()
	if isDue {
		n.log.Warn("refusing a host outside KVFERRY_CONTACT_NETWORKS: if it is a server, list all servers' networks there, on both roles",
			zap.Stringer("host", host))
	}
	return false
}

// warnings holds when each host was last named in the log.
type warnings map[netip.Addr]time.Time

// take reports whether a warning about a host is due, and then records it.
func (w warnings) take(now time.Time, host netip.Addr) bool {
	maps.DeleteFunc(w, func(_ netip.Addr, at time.Time) bool { return now.Sub(at) >= refusalEvery })
	if _, isRecent := w[host]; isRecent || len(w) >= refusedHostsMost {
		return false
	}
	w[host] = now
	return true
}
