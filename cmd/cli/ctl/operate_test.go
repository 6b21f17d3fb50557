package ctl

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"kvferry/internal/kernel"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/tests/support/incident"
)

func TestJoinAndPreflight(t *testing.T) {
	c := incident.New(t)
	p := c.Attach(c.Start("gpu-1"), "prefill", "prefill-a", 1)
	d := c.Attach(c.Start("gpu-2", func(c *node.Config) { c.Join = nil }), "decode", "decode-a", 2)
	s := shellAt(t, p.Node)
	s.want("join "+closedAddress(t), 2, "Joined 0 nodes", "Failed: ")
	s.want("join "+d.Node.GossipAddress(), 0, "Joined 1 node")
	c.Pair(p, d)
	s.soon("preflight", 0, "ok fit prefill-a -> decode-a", "ok data gpu-1 -> gpu-2: .* over tcp", "Preflight passed")
	c.Model = harness.ModelOf(3, 8, 128)
	c.Attach(d.Node, "decode", "decode-b", 1)
	s.soon("pairs", 0, "decode-b mismatched")
	s.soon("preflight", 2, "FAIL fit prefill-a -> decode-b: .*model", "Preflight failed: 1 of")
}

func TestDrainShowsProgress(t *testing.T) {
	c, p, d, s := twoNodes(t, 1)
	c.Receive(p, d, 1, "")
	send := c.Send(p, 1, "")
	until := s.start("drain")
	until("Draining gpu-1: 1 room open")
	s.soon("members", 0, "gpu-1 draining")
	send.Compute()
	until("0 rooms aborted")
	until("ended: <nil>")
}

func TestLeaveReportsAbortedRooms(t *testing.T) {
	c, p, _, s := twoNodes(t, 1)
	c.Send(p, 1, "")
	s.want("leave --timeout 200ms", 2, "gpu-1 .*leaves.* 1 room aborted")
	select {
	case <-p.Node.Leaving():
	case <-time.After(time.Minute):
		t.Error("the node does not leave")
	}
}

// closedAddress returns an address that the test holds without listening on it.
func closedAddress(t *testing.T) string {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|kernel.SockCloseOnExec, 0)
	if err := errors.Join(err, syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { syscall.Close(fd) })
	address, _ := syscall.Getsockname(fd)
	return fmt.Sprintf("127.0.0.1:%d", address.(*syscall.SockaddrInet4).Port)
}

// keep lists a node as python/kvferry/node/keeper.py does. Closing the file simulates the server's exit.
func (s shell) keep(name, address string) *os.File {
	file, err := os.Create(filepath.Join(s.folder, name+".node"))
	if err := errors.Join(err, syscall.Flock(int(file.Fd()), syscall.LOCK_EX), os.Chmod(s.folder, 0o700)); err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { file.Close() })
	fmt.Fprintf(file, "%-10d 127.0.0.1:%-50d\n", os.Getpid(), netip.MustParseAddrPort(address).Port()-httpPortOffset)
	return file
}

func TestChangesNeverGuessTheNode(t *testing.T) {
	c := incident.New(t)
	a, b := c.Start("a").HTTPAddress(), c.Start("b").HTTPAddress()
	s := shell{t, host{closedAddress(t), t.TempDir()}}
	s.want("members", 1, "no node answers at "+s.standard, "kvferry run", "--address")
	s.want("members --address "+s.standard, 1, "no node answers", "--http")
	stale := s.keep("old", a)
	s.want("drain", 1, "is a, want old")
	stale.Close()

	s.keep("b", b)
	unreachable := s.keep("0", closedAddress(t))
	for _, command := range []string{"drain", "leave"} {
		s.want(command, 1, "2 nodes run on this host; choose one with --node 0 or --node b")
		s.want(command+" --node a", 1, "choose one")
		s.want(command+" --node b --address "+a, 1, "is a, want b")
		shell{t, host{a, s.folder}}.want(command, 1, "3 nodes .*--address "+a)
	}
	s.soon("members", 0, "a alive .* b alive .*this node")
	s.want("drain --node b", 0, "b is drained")
	unreachable.Close()
	s.want("drain", 0, "b is drained")

	if err := os.Chmod(s.folder, 0o777); err != nil {
		t.Fatal(err)
	}
	s.want("members", 1, "no node answers")
	t.Setenv(addressVariable, a)
	s.soon("members", 0, "a alive .*this node.* b draining")
}

func TestChangesFromElsewhereNeedTheToken(t *testing.T) {
	n := incident.New(t).Start("a", func(c *node.Config) { c.HTTPToken = "0123456789abcdef" })
	proxy := httptest.NewServer(http.StripPrefix("/kv", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: n.HTTPAddress()})))
	defer proxy.Close()
	s, file := shellAt(t, n), filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte("0123456789abcdef\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.want("drain --address "+proxy.URL+"/kv", 1, "--token-file")
	s.want("drain --address "+proxy.URL+"/kv --token-file "+file, 0, "a is drained")
}

func TestMalformedAnswersFailTheCommand(t *testing.T) {
	for body, commands := range map[string][]string{
		"<html>":                          {"members", "rooms", "room 1", "pages", "events", "events -f", "drain", "preflight"},
		`{"ok":true,"total":2,"rooms":1}`: {"drain", "leave", "preflight"},
		"":                                {"members", "preflight"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, body) }))
		for _, command := range commands {
			shell{t, host{standard: server.Listener.Addr().String()}}.want(command, 1)
		}
		server.Close()
	}
}

func TestStreamsTimeOutWhenTheNodeStopsSending(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.(http.Flusher).Flush()
		<-t.Context().Done()
	}))
	t.Cleanup(server.Close)
	c := &client{transport: newTransport(100 * time.Millisecond), base: &url.URL{Scheme: "http", Host: server.Listener.Addr().String()}}
	ignore := func(any) error { return nil }
	for _, err := range []error{post(t.Context(), c, "drain", nil, ignore), follow(t.Context(), c, "events", nil, ignore)} {
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("got %v, want a time-out", err)
		}
	}
}

func TestTheChoicesOfANodeCanBePasted(t *testing.T) {
	s := shell{t, host{closedAddress(t), t.TempDir()}}
	s.keep("a $(x)", closedAddress(t))
	s.keep("b", closedAddress(t))
	s.want("drain", 1, `--node 'a \$\(x\)' or --node b`)
}
