package tcp

import (
	"net"
	"time"

	"kvferry/internal/provider"

	"golang.org/x/sys/unix"
)

// tune sets what a data connection needs. Go has set TCP_NODELAY. Socket buffers
// are left to the kernel, which sizes them better.
func tune(c *net.TCPConn, cfg *Config) error {
	interval, userTimeout := probing(cfg.KeepAlive, cfg.UserTimeout)
	if err := provider.SetTimeouts(c, cfg.KeepAlive, interval, userTimeout); err != nil {
		return err
	}
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	same := sameHost(c)
	return raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_RTO_MAX_MS, int(retryMost.Milliseconds())) // since Linux 6.15
		if same {
			// What paces for a network loses a third on loopback. Where cubic is not
			// there, the default stays.
			_ = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "cubic")
		}
	})
}

// probing says how soon after a probe of an idle connection the next one leaves, and which user
// timeout the socket gets. With a user timeout the kernel does not count probes: it ends a connection
// on which nothing came for so long, and one probe was not answered. So that a lost packet ends no
// session, all probes fit in the user timeout, which is made longer if they do not.
func probing(idle, userTimeout time.Duration) (interval, timeout time.Duration) {
	idle = (idle + keepAliveLeast - 1).Truncate(keepAliveLeast) // as Go rounds it for the kernel
	interval = min(idle, (userTimeout-idle)/provider.KeepAliveProbes).Truncate(keepAliveLeast)
	interval = max(interval, keepAliveLeast)
	return interval, max(userTimeout, idle+provider.KeepAliveProbes*interval)
}

// sameHost answers whether a connection stays on this machine.
func sameHost(c *net.TCPConn) bool {
	local, ok := c.LocalAddr().(*net.TCPAddr)
	remote, ok2 := c.RemoteAddr().(*net.TCPAddr)
	return ok && ok2 && (remote.IP.IsLoopback() || remote.IP.Equal(local.IP))
}
