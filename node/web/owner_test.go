package web

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"kvferry/internal/kernel"
	"kvferry/tests/support/ports"
)

// connect returns both ends of a loopback connection whose client socket belongs to user. No other socket shares the client's port.
func connect(t *testing.T, host string, family, user int) (client *os.File, server net.Conn) {
	ip := net.ParseIP(host)
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: ip})
	if err != nil {
		t.Skip(err)
	}
	defer l.Close()
	fd, err := unix.Socket(family, unix.SOCK_STREAM|kernel.SockCloseOnExec, 0)
	if err != nil {
		t.Skip(err)
	}
	client = os.NewFile(uintptr(fd), "client")
	t.Cleanup(func() { client.Close() })
	if err := client.Chown(user, -1); err != nil {
		t.Skipf("needs root: %v", err)
	}
	at := func(port int) unix.Sockaddr {
		if family == unix.AF_INET {
			return &unix.SockaddrInet4{Addr: [4]byte(ip.To4()), Port: port}
		}
		return &unix.SockaddrInet6{Addr: [16]byte(ip), Port: port}
	}
	reuse := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) // a free port may still have a connection in TIME_WAIT
	if err := errors.Join(reuse, unix.Bind(fd, at(ports.Free(t, 1))), unix.Connect(fd, at(l.Addr().(*net.TCPAddr).Port))); err != nil {
		t.Fatal(err)
	}
	if server, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	return client, server
}

func TestCommandsWithoutATokenNeedTheNodesUser(t *testing.T) {
	own, other := os.Geteuid(), os.Geteuid()+1
	for network, n := range map[string]struct {
		host   string
		family int
	}{"IPv4": {"127.0.0.1", unix.AF_INET}, "IPv6": {"::1", unix.AF_INET6}, "mapped": {"127.0.0.1", unix.AF_INET6}} {
		for name, tc := range map[string]struct {
			user                int
			closed              bool
			method, token, sent string
			want                int
		}{
			"own user":             {own, false, "POST", "", "", 200},
			"own user, closed":     {own, true, "POST", "", "", 403},
			"other user":           {other, false, "POST", "", "", 403},
			"other user, closed":   {other, true, "POST", "", "", 403},
			"other user, no token": {other, false, "POST", "t", "", 401},
			"other user, token":    {other, false, "POST", "t", "t", 200},
			"other user reads":     {other, false, "GET", "", "", 200},
		} {
			t.Run(network+"/"+name, func(t *testing.T) {
				client, server := connect(t, n.host, n.family, tc.user)
				if tc.closed {
					client.Close()
					server.Close() // moves the client to TIME_WAIT
				}
				ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, server.LocalAddr())
				r, w := httptest.NewRequestWithContext(ctx, tc.method, "http://localhost/", nil), httptest.NewRecorder()
				r.RemoteAddr = server.RemoteAddr().String()
				r.Header.Set("Authorization", "Bearer "+tc.sent)
				newGuard(Config{Token: tc.token}, nil).before(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})).ServeHTTP(w, r)
				if w.Code != tc.want {
					t.Errorf("got %d %s, want %d", w.Code, w.Body, tc.want)
				}
			})
		}
	}
}

// The requests are only passed to the guard; none is sent.
func TestWhereUsersAreUnknownOnlyTheTokenChangesOrShowsAnything(t *testing.T) {
	for _, client := range []string{"127.0.0.1:1", "[::1]:1", "192.0.2.1:1"} {
		for _, tc := range []struct {
			token, sent string
			status      int
			hidden      string
		}{{"", "", 403, hiddenFromAll}, {"", "t", 403, hiddenFromAll}, {"t", "", 401, hiddenFromAll}, {"t", "x", 401, hiddenFromAll}, {"t", "t", 200, ""}} {
			g := &guard{token: tc.token, names: []string{"localhost"}}
			r, w := httptest.NewRequest("POST", "http://localhost/", nil), httptest.NewRecorder()
			r.RemoteAddr = client
			r.Header.Set("Authorization", "Bearer "+tc.sent)
			g.before(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})).ServeHTTP(w, r)
			if w.Code != tc.status || tc.status != 200 && !strings.Contains(w.Body.String(), whyToken) {
				t.Errorf("%s, %+v: got %d %s", client, tc, w.Code, w.Body)
			}
			if got := g.hidden(w, r); got != tc.hidden {
				t.Errorf("%s, %+v: got the line %q", client, tc, got)
			}
		}
	}
}
