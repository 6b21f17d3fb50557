//go:build !kvferry_portable

package web

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"kvferry/internal/kernel"
)

func TestTheKernelNamesTheOwnerOfOneSocket(t *testing.T) {
	other := os.Geteuid() + 1
	for _, n := range []struct {
		host   string
		family int
	}{{"127.0.0.1", unix.AF_INET}, {"::1", unix.AF_INET6}, {"127.0.0.1", unix.AF_INET6}} {
		client, server := connect(t, n.host, n.family, other)
		from, to := server.RemoteAddr().(*net.TCPAddr), server.LocalAddr().(*net.TCPAddr)
		if user, found := kernel.SocketOwner(from.AddrPort(), to.AddrPort()); !found || user != uint64(other) {
			t.Errorf("%v: got %d and %v, want user %d", n, user, found, other)
		}
		_ = unix.SetsockoptLinger(int(client.Fd()), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		client.Close()
		l, err := net.ListenTCP("tcp", from)
		if err != nil {
			t.Fatal(err)
		}
		if user, found := kernel.SocketOwner(from.AddrPort(), to.AddrPort()); found {
			t.Errorf("%v: got user %d of a listener at the closed client's port, want none", n, user)
		}
		l.Close()
	}
}

// dialAs connects to a listener from an address, with a socket that belongs to a user. It returns the server's end.
func dialAs(t *testing.T, l net.Listener, from *net.TCPAddr, user int, device string) net.Conn {
	var refusal error
	dialer := net.Dialer{LocalAddr: from, Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) {
			refusal = errors.Join(unix.Fchown(int(fd), user, -1), unix.BindToDevice(int(fd), device))
		})
	}}
	client, err := dialer.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	if refusal != nil {
		t.Skipf("needs root: %v", refusal)
	}
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	return server
}

func TestClientsWithOnePortAreToldApart(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	isAdmitted := func(server net.Conn) bool {
		r := &http.Request{RemoteAddr: server.RemoteAddr().String()}
		return checkOwner(r.WithContext(context.WithValue(t.Context(), http.LocalAddrContextKey, server.LocalAddr()))) == nil
	}
	// Only the search finds a socket that is bound to a device.
	for i, device := range []string{"", "lo"} {
		for range 5 {
			own := dialAs(t, l, &net.TCPAddr{IP: net.IPv4(127, 77, byte(i), 1)}, os.Geteuid(), device)
			port := own.RemoteAddr().(*net.TCPAddr).Port
			other := dialAs(t, l, &net.TCPAddr{IP: net.IPv4(127, 77, byte(i), 2), Port: port}, os.Geteuid()+1, device)
			if ours, theirs := isAdmitted(own), isAdmitted(other); !ours || theirs {
				t.Fatalf("device %q: got the node's user admitted %v and another %v, want only the first", device, ours, theirs)
			}
		}
	}
}
