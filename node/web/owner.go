package web

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"

	"github.com/prometheus/procfs"

	"kvferry/internal/kernel"
)

var errUnknownUser = errors.New("got an unknown user")

// checkOwner returns an error unless the socket of a client on this host belongs to the node's user or root.
func checkOwner(r *http.Request) error {
	client, _ := netip.ParseAddrPort(r.RemoteAddr) // an invalid address matches no socket
	server, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	user, found := kernel.SocketOwner(client, server.AddrPort())
	for try := 0; !found && try < ownerReads; try++ {
		sockets, err := readSockets()
		if err != nil {
			return fmt.Errorf("%w (%w)", errUnknownUser, err)
		}
		user, found = ownerOf(sockets, client, server.AddrPort())
	}
	switch {
	case !found:
		return fmt.Errorf("%w (the client's socket is closed, or its address is translated)", errUnknownUser)
	case user != 0 && user != uint64(os.Geteuid()):
		return fmt.Errorf("got user %d", user)
	}
	return nil
}

// readSockets lists the TCP sockets of this network namespace. An IPv4 connection can be in either table.
func readSockets() (procfs.NetTCP, error) {
	proc, err := procfs.NewFS("/proc/self") // ProcSubset=pid hides /proc/net
	if err != nil {
		return nil, err
	}
	//lint:ignore SA1019 the replacement is netlink, which has not found the socket
	v4, err := proc.NetTCP()
	//lint:ignore SA1019 as above
	v6, err6 := proc.NetTCP6()
	if errors.Is(err6, fs.ErrNotExist) { // IPv6 is disabled
		err6 = nil
	}
	return append(v4, v6...), errors.Join(err, err6)
}

// ownerOf returns the user who has the client's end of a connection open.
func ownerOf(sockets procfs.NetTCP, client, server netip.AddrPort) (user uint64, found bool) {
	is := func(a netip.AddrPort, ip net.IP, port uint64) bool {
		return port == uint64(a.Port()) && ip.Equal(a.Addr().AsSlice())
	}
	for _, s := range sockets {
		// A closed socket has no inode, and the kernel may list it as root's, whoever opened it.
		if s.Inode != 0 && is(client, s.LocalAddr, s.LocalPort) && is(server, s.RemAddr, s.RemPort) {
			return s.UID, true
		}
	}
	return 0, false
}
