package web

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"kvferry/internal/kernel"
)

// A node's default HTTP port can be a port that another node of the host is configured to use. The nodes
// settle that through a claim: an abstract Unix socket that is named after the port. Like the port, it
// belongs to the network namespace and ends with its process.
//
// An optional listener (Config.Optional) can move to another port. It holds the claim for as long as it holds
// the port. A starting node holds the claims on its ports until it has bound them. If a claim is taken, the
// starting node connects to the claim's socket and sends the host part of the address that it wants to bind.
// The holder closes the connection once its listener no longer blocks that address. If it has moved, it first
// answers with its new port. A node that then fails to start sends comeBack to the claim on that port.

const comeBack = "come back"

func claimName(port string) string { return "@kvferry/port/" + port }

// claim takes the claim on a port, and calls answer for each node that asks for it.
func claim(port string, answer func(request string) string) (release func(), err error) {
	if !kernel.IsLinux { // only Linux has abstract sockets, so the first node keeps the port
		return func() {}, nil
	}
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
			if request, err := bufio.NewReader(c).ReadSlice('\n'); err == nil {
				_, _ = io.WriteString(c, answer(strings.TrimSpace(string(request))))
			}
			_ = c.Close()
		}
	}()
	return func() { _ = l.Close() }, nil
}

// ask sends a request to the holder of the claim on a port, and returns its answer or "".
func ask(port, request string) string {
	c, err := net.DialTimeout("unix", claimName(port), moveWait)
	if err != nil {
		return ""
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(moveWait))
	_, _ = io.WriteString(c, request+"\n")
	answer, _ := bufio.NewReader(c).ReadSlice('\n')
	return string(answer)
}

// Reservation keeps the optional listeners of all local nodes off the ports of a starting node.
type Reservation struct {
	releases []func()
	movedTo  []string // the new ports of the listeners that have yielded
}

// Reserve reserves each host:port in order. It moves no listener for one if an earlier one cannot be bound. It
// reports no error, because binding the ports shows whether they are free.
func Reserve(addresses []string) *Reservation {
	r := &Reservation{}
	keep := func(string) string { return "" }
	for i, address := range addresses {
		host, port, err := net.SplitHostPort(address)
		if err != nil || port == "0" {
			continue
		}
		release, err := claim(port, keep)
		if err != nil && !slices.ContainsFunc(addresses[:i], cannotBind) {
			movedTo := ask(port, host)
			if movedTo != "" {
				r.movedTo = append(r.movedTo, movedTo)
			}
			release, _ = claim(port, keep)
		}
		r.releases = append(r.releases, release)
	}
	return r
}

func cannotBind(address string) bool {
	l, err := net.Listen("tcp", address)
	if err == nil {
		_ = l.Close()
	}
	return err != nil
}

// Release ends the reservation.
func (r *Reservation) Release() {
	for _, release := range r.releases {
		release()
	}
}

// GiveBack lets the listeners that have yielded return. Call it after Release, when a node has failed to start and closed its ports.
func (r *Reservation) GiveBack() {
	for _, port := range r.movedTo {
		ask(port, comeBack)
	}
}

// listen opens the configured address. The caller holds s.mu.
func (s *Server) listen() (err error) {
	if _, port, _ := net.SplitHostPort(s.config.Address); s.config.Optional && port != "0" {
		s.unclaim, err = claim(port, s.onRequest)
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

// onRequest answers a starting node.
func (s *Server) onRequest(request string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.listener == nil:
	case request == comeBack:
		s.moveBack()
	default:
		return s.yield(request)
	}
	return ""
}

// yield moves the listener if it keeps another node from binding the same port on host. It returns the new
// port, or "". The caller holds s.mu.
func (s *Server) yield(host string) string {
	own, other := s.listener.Addr().(*net.TCPAddr).IP, net.ParseIP(host)
	if other != nil && !other.IsUnspecified() && !own.IsUnspecified() && !own.Equal(other) {
		return ""
	}
	s.yielded = portOf(s.listener)
	s.move("another node of this host needs the port")
	if s.listener == nil {
		return ""
	}
	return portOf(s.listener)
}

// moveBack returns to the port that the listener has yielded, if that is free. The caller holds s.mu.
func (s *Server) moveBack() {
	if s.yielded == "" {
		return
	}
	unclaim, err := claim(s.yielded, s.onRequest)
	if err != nil {
		return
	}
	host, _, _ := net.SplitHostPort(s.config.Address)
	l, err := net.Listen("tcp", net.JoinHostPort(host, s.yielded))
	if err != nil {
		unclaim()
		return
	}
	s.closeListener()
	s.listener, s.unclaim = l, unclaim
	s.config.Log.Info("HTTP is back on its port, because the other node has not started", zap.String("address", l.Addr().String()))
	s.accept()
}

func portOf(l net.Listener) string { return strconv.Itoa(l.Addr().(*net.TCPAddr).Port) }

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
	s.unclaim, _ = claim(portOf(l), s.onRequest) // the port works without it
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
