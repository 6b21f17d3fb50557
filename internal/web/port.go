package web

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"
)

// A node's default HTTP port can be a port that another node of the host is configured to use. The nodes
// settle that through a claim: an abstract Unix socket that is named after the port. Like the port, it
// belongs to the network namespace and ends with its process.
//
// An optional listener (Config.Optional) can move to another port. It holds the claim for as long as it holds
// the port. A starting node holds the claims on its ports until it has bound them. If a claim is taken, the
// starting node connects to the claim's socket and sends the host part of the address that it wants to bind.
// The holder closes the connection once its listener no longer blocks that address.

func claimName(port string) string { return "@kvferry/port/" + port }

// claim takes the claim on a port, and calls wanted for each node that asks for it.
func claim(port string, wanted func(host string)) (release func(), err error) {
	l, err := net.Listen("unix", claimName(port))
	if err != nil {
		return func() {}, fmt.Errorf("another node uses port %s: %w", port, err)
	}
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_ = c.SetDeadline(time.Now().Add(moveWait))
			if host, err := bufio.NewReader(c).ReadSlice('\n'); err == nil {
				wanted(strings.TrimSpace(string(host)))
			}
			_ = c.Close()
		}
	}()
	return func() { _ = l.Close() }, nil
}

// Reserve keeps the optional listeners of all local nodes off a host:port until release is called. It
// reports no error, because binding the port shows whether it is free.
func Reserve(address string) (release func()) {
	host, port, err := net.SplitHostPort(address)
	if err != nil || port == "0" {
		return func() {}
	}
	if release, err = claim(port, func(string) {}); err == nil {
		return release
	}
	if c, err := net.DialTimeout("unix", claimName(port), moveWait); err == nil {
		_ = c.SetDeadline(time.Now().Add(moveWait))
		_, _ = io.WriteString(c, host+"\n")
		_, _ = io.Copy(io.Discard, c)
		_ = c.Close()
	}
	release, _ = claim(port, func(string) {})
	return release
}

// listen opens the configured address. The caller holds s.mu.
func (s *Server) listen() (err error) {
	if _, port, _ := net.SplitHostPort(s.config.Address); s.config.Optional && port != "0" {
		s.unclaim, err = claim(port, s.yield)
	}
	if err == nil {
		s.listener, err = net.Listen("tcp", s.config.Address)
	}
	if err != nil && s.config.Optional {
		s.move(err.Error())
		return nil
	}
	return err
}

// yield moves the listener if it keeps another node from binding the same port on host.
func (s *Server) yield(host string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listener == nil {
		return
	}
	own, other := s.listener.Addr().(*net.TCPAddr).IP, net.ParseIP(host)
	if other == nil || other.IsUnspecified() || own.IsUnspecified() || own.Equal(other) {
		s.move("another node of this host needs the port")
	}
}

// move replaces the listener with one on a free port. Open connections continue. The caller holds s.mu.
func (s *Server) move(why string) {
	host, _, _ := net.SplitHostPort(s.config.Address)
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0")) // first, so that it is not the same port again
	s.closeListener()
	if err != nil {
		s.config.Log.Warn("serving no HTTP; set --http to an address of this host", zap.Error(err))
		return
	}
	s.listener = l
	s.unclaim, _ = claim(strconv.Itoa(l.Addr().(*net.TCPAddr).Port), s.yield) // the port works without it
	s.config.Log.Info("the default HTTP port is taken, so a free one is used; set --http to choose one",
		zap.String("default", s.config.Address), zap.String("address", l.Addr().String()), zap.String("why", why))
	s.accept()
}

// closeListener releases the port, and then its claim. The caller holds s.mu.
func (s *Server) closeListener() {
	if s.listener != nil {
		_ = s.listener.Close()
		s.listener = nil
	}
	s.unclaim()
}
