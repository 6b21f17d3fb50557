package node

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/protobuf/proto"

	"kvferry/messages"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/shm"
	"kvferry/transport/rdma/tcp"
	"kvferry/transport/rdma/verbs"
	"kvferry/transport/rdma/verbs/control"
)

// maker pairs a provider's name with the function that starts it.
type maker struct {
	name string
	make func(n *Node) (rdma.Provider, error)
}

// makers lists all providers in order of preference. shm copies each byte only once, but works only
// within a host. verbs moves data without using the CPU.
var makers = []maker{
	{"shm", func(n *Node) (rdma.Provider, error) { return shm.Listen(shm.Config{Sharing: sharing{n}}) }},
	{"verbs", func(n *Node) (rdma.Provider, error) {
		c := &n.config
		v := c.Verbs
		v.Bind = net.JoinHostPort(c.bindHost, strconv.Itoa(c.VerbsPort))
		v.AdvertiseHost, v.AdvertisePort = c.verbsAddr.host, c.verbsAddr.port
		if v.Log == nil {
			v.Log = func(l verbs.Level, text string) { c.Log.Log(verbsLevels[l], text, zap.String("provider", "verbs")) }
		}
		warnOfOtherLibraries(c.Log, v)
		return verbs.Listen(v)
	}},
	{"tcp", func(n *Node) (rdma.Provider, error) {
		c := &n.config
		return tcp.Listen(tcp.Config{
			Bind:          net.JoinHostPort(c.dataHost, strconv.Itoa(c.DataPort)),
			AdvertiseHost: c.dataAddr.host,
			AdvertisePort: c.dataAddr.port,
			Checksum:      c.Checksum,
			Connections:   c.TCPConnections,
			TLS:           n.security.data,
		})
	}},
}

var verbsLevels = map[verbs.Level]zapcore.Level{verbs.Debug: zap.DebugLevel, verbs.Info: zap.InfoLevel, verbs.Warn: zap.WarnLevel}

// Providers returns the valid names for Config.Providers, in the default order of preference.
func Providers() (names []string) {
	for _, m := range makers {
		names = append(names, m.name)
	}
	return names
}

func makerOf(name string) int {
	return slices.IndexFunc(makers, func(m maker) bool { return m.name == name })
}

func (c *Config) resolveProviders() error {
	if len(c.Providers) == 0 {
		c.Providers, c.defaultProviders = Providers(), true
	}
	for i, name := range c.Providers {
		if makerOf(name) < 0 {
			return fmt.Errorf("providers: got %q, want one or more of %s", name, strings.Join(Providers(), ", "))
		}
		if slices.Contains(c.Providers[:i], name) {
			return fmt.Errorf("providers: got %s twice, want each once", name)
		}
	}
	return nil
}

// providers returns Embed.Providers if it is set. Otherwise it starts the configured providers and
// skips those that fail to start, for example because this host does not support them. At least one
// must start.
//
// A failure caused by a setting, such as a port in use, is always an error. Skipping that provider
// could leave the node unreachable for no visible reason.
func (n *Node) providers() ([]rdma.Provider, error) {
	if len(n.config.Embed.Providers) > 0 {
		return n.config.Embed.Providers, nil
	}
	var started []rdma.Provider
	var failed error
	for _, name := range n.config.Providers {
		p, err := makers[makerOf(name)].make(n)
		if n.config.defaultProviders && errors.Is(err, verbs.ErrNoDevice) { // most hosts have no RDMA device
			n.config.Log.Debug("skipping a provider: this host has no device for it", zap.String("provider", name), zap.Error(err))
			continue
		}
		if setting := n.settingAtFault(name, err); setting != "" {
			closeUnused(started)
			return nil, fmt.Errorf("%s: provider %s: %w", setting, name, explainPort(err))
		}
		if err != nil {
			n.config.Log.Warn("skipping a provider that failed to start", zap.String("provider", name), zap.Error(err))
			failed = errors.Join(failed, fmt.Errorf("provider %s: %w", name, err))
			continue
		}
		started = append(started, p)
	}
	if len(started) == 0 {
		return nil, failed
	}
	return started, nil
}

// closeUnused closes providers after a failed start. They carried no data, so errors do not matter.
func closeUnused(providers []rdma.Provider) {
	for _, p := range providers {
		_ = p.Close()
	}
}

// settingAtFault returns the setting that kept a provider from starting: a named device is unusable,
// a port is in use, or an address is not local. It returns "" if no setting is at fault.
func (n *Node) settingAtFault(provider string, err error) string {
	switch {
	case err == nil:
	case provider == "tcp" && errors.Is(err, syscall.EADDRINUSE):
		return "data port"
	case provider == "tcp" && n.config.DataAddress != "" && errors.Is(err, syscall.EADDRNOTAVAIL):
		return "data address"
	case provider == "verbs" && errors.Is(err, syscall.EADDRINUSE):
		return "verbs port"
	case provider == "verbs" && len(n.config.Verbs.Devices) > 0:
		return "verbs devices"
	}
	return ""
}

// advertiseFlag returns the flag that sets an endpoint's advertised address, and the address itself.
// why is the connection error. Both results are empty if the provider has no such flag. For verbs,
// they are also empty if the error is unrelated to the address. For tcp, any error counts.
func advertiseFlag(e *messages.Endpoint, why string) (setting, address string) {
	switch e.GetProvider() {
	case "tcp":
		return "--advertise-data", string(e.GetEndpoint())
	case "verbs":
		v := &control.Endpoint{}
		if proto.Unmarshal(e.GetEndpoint(), v) == nil && strings.Contains(why, "connect to "+v.GetAddress()+": ") { // other errors come from the RDMA devices
			return "--advertise-verbs", v.GetAddress()
		}
	}
	return "", ""
}

func endpoints(providers []rdma.Provider) []*messages.Endpoint {
	var all []*messages.Endpoint
	for _, p := range providers {
		all = append(all, &messages.Endpoint{Provider: p.Name(), Endpoint: p.Endpoint()})
	}
	return all
}
