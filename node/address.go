package node

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"syscall"

	"kvferry/cluster"
)

// advertisedAddr is the address that peers dial to reach one port of this node. Port 0 stands for
// the listening port.
type advertisedAddr struct {
	host string
	port int
}

// String returns host, or host:port if a port is set.
func (a advertisedAddr) String() string {
	if a.port == 0 {
		return a.host
	}
	return net.JoinHostPort(a.host, strconv.Itoa(a.port))
}

// defaultName returns a name for the node at a gossip port of this host.
func defaultName(port int) string {
	host, _ := os.Hostname()
	name := fmt.Sprintf("%s-%d", host, port)
	switch port {
	case cluster.DefaultPort:
		name = host
	case 0:
		name = fmt.Sprintf("%s-%08x", host, rand.Uint32())
	}
	if cluster.CheckName("name", name) != nil { // the host's name is too long or has other characters
		name = fmt.Sprintf("node-%.8x", sha256.Sum256([]byte(name)))
	}
	return name
}

// resolvePorts derives unset ports from the gossip port (bind) and checks their range.
func (c *Config) resolvePorts(bind int) error {
	for i, p := range []struct {
		name string
		port *int
	}{{"actor port", &c.ActorPort}, {"data port", &c.DataPort}, {"verbs port", &c.VerbsPort}} {
		from := ""
		if *p.port == 0 && bind != 0 {
			*p.port, from = bind+i+1, fmt.Sprintf(", %d above the bind port", i+1)
		}
		if *p.port < 0 || *p.port > 65535 {
			return fmt.Errorf("%s: got %d%s, want 0 to 65535", p.name, *p.port, from)
		}
	}
	return nil
}

// resolveAddresses sets the advertised address of each port and the listening host of the tcp
// provider.
func (c *Config) resolveAddresses() error {
	gossip, err := parseAdvertised("advertise", c.Advertise)
	if err != nil {
		return err
	}
	if gossip.host == "" {
		if gossip.host, err = advertisedHost(c.bindHost, c.Join); err != nil {
			return err
		}
		c.offline = isLoopback(gossip.host) && !isLoopback(c.bindHost)
	}
	c.Advertise = gossip.String()

	c.dataHost = c.bindHost
	dataHost := gossip.host
	if c.DataAddress != "" {
		ip, err := netip.ParseAddr(strings.Trim(c.DataAddress, "[]"))
		if err != nil {
			return fmt.Errorf("data address: got %q, want an IP address of this machine", c.DataAddress)
		}
		c.dataHost = ip.String()
		if !ip.IsUnspecified() {
			dataHost = c.dataHost
		}
	}
	for _, a := range []struct {
		name, setting, host string
		addr                *advertisedAddr
	}{
		{"advertise actors", c.AdvertiseActors, gossip.host, &c.actorAddr},
		{"advertise data", c.AdvertiseData, dataHost, &c.dataAddr},
		{"advertise verbs", c.AdvertiseVerbs, gossip.host, &c.verbsAddr},
	} {
		if *a.addr, err = parseAdvertised(a.name, a.setting); err != nil {
			return err
		}
		if a.addr.host == "" {
			a.addr.host = a.host
		}
		if isLoopback(a.addr.host) && !isLoopback(gossip.host) {
			return fmt.Errorf("%s: got loopback address %s while gossip advertises %s, want an address that other nodes can reach", a.name, a.addr.host, gossip.host)
		}
	}
	return nil
}

// parseAdvertised parses an Advertise setting: host, host:port or :port. It rejects port 0 and
// wildcard hosts, because peers cannot dial them.
func parseAdvertised(name, s string) (advertisedAddr, error) {
	wrong := fmt.Errorf("%s: got %q, want host, host:port or :port, with a host that other nodes can reach and a port from 1 to 65535", name, s)
	a := advertisedAddr{host: strings.Trim(s, "[]")}
	if _, err := netip.ParseAddr(a.host); err != nil && strings.Contains(s, ":") {
		host, text, err := net.SplitHostPort(s)
		if err != nil {
			return advertisedAddr{}, wrong
		}
		port, err := strconv.ParseUint(text, 10, 16)
		if err != nil || port == 0 {
			return advertisedAddr{}, wrong
		}
		a = advertisedAddr{host, int(port)}
	}
	if ip, err := netip.ParseAddr(a.host); err == nil && ip.IsUnspecified() || strings.ContainsAny(a.host, "/@ ,") {
		return advertisedAddr{}, wrong
	}
	return a, nil
}

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && ip.IsLoopback()
}

func splitBind(bind string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(bind)
	if err != nil {
		return "", 0, fmt.Errorf("bind: got %q, want host:port", bind)
	}
	if port, err = strconv.Atoi(text); err != nil || port < 0 || port > 65535 {
		return "", 0, fmt.Errorf("bind: got port %q, want 0 to 65535", text)
	}
	if host == "" {
		host = "0.0.0.0"
	}
	if net.ParseIP(host) == nil {
		return "", 0, fmt.Errorf("bind: got host %q, want an IP address of this machine", host)
	}
	return host, port, nil
}

// advertisedHost returns the host that peers dial when the node listens on host.
func advertisedHost(host string, join []string) (string, error) {
	bind, err := netip.ParseAddr(host)
	if err != nil || !bind.IsUnspecified() {
		return host, err
	}
	ip, err := cluster.ReachedAt(bind, join)
	return ip.String(), err
}

// explainPort adds advice on choosing ports to an "address in use" error. It returns other errors
// unchanged.
func explainPort(err error) error {
	if err == nil || !isAddrInUse(err) {
		return err
	}
	return fmt.Errorf("%w: a node takes four ports in a row, for gossip (--bind), actors (--actor-port), data (--data-port) "+
		"and RDMA (--verbs-port), and the next one for HTTP: choose a --bind port that starts a range of five free ports", err)
}

// isAddrInUse reports whether err is EADDRINUSE. It also compares the text, because memberlist does
// not wrap its errors.
func isAddrInUse(err error) bool {
	return errors.Is(err, syscall.EADDRINUSE) || strings.Contains(err.Error(), syscall.EADDRINUSE.Error())
}
