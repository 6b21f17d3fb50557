package provider

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"
)

// Settings fills in defaults and validates a provider's configuration.
type Settings struct {
	Provider string // prefix of the error
	Err      error  // the first invalid setting
}

// Check records err, unless it is nil or an earlier setting was invalid.
func (s *Settings) Check(err error) {
	if s.Err == nil && err != nil {
		s.Err = fmt.Errorf("%s: %w", s.Provider, err)
	}
}

// Int replaces 0 by fallback and requires a value from low to high.
func (s *Settings) Int(name string, v *int, fallback, low, high int) {
	*v = cmp.Or(*v, fallback)
	if *v < low || *v > high {
		s.Check(fmt.Errorf("%s: got %d, want %d to %d", name, *v, low, high))
	}
}

// Duration replaces 0 by fallback and requires a value from 1 ms to high.
func (s *Settings) Duration(name string, v *time.Duration, fallback, high time.Duration) {
	*v = cmp.Or(*v, fallback)
	if *v < time.Millisecond || *v > high {
		s.Check(fmt.Errorf("%s: got %s, want 1ms to %s", name, *v, strings.Replace(high.String(), "h0m0s", "h", 1)))
	}
}

// Timeout is Duration with a limit of 24 hours.
func (s *Settings) Timeout(name string, v *time.Duration, fallback time.Duration) {
	s.Duration(name, v, fallback, 24*time.Hour)
}

// Session resolves the settings that every session has.
func (s *Settings) Session(windowWrites *int, handshakeTimeout *time.Duration) {
	s.Int("window writes", windowWrites, WindowWritesDefault, 1, windowWritesMax)
	s.Timeout("handshake timeout", handshakeTimeout, HandshakeTimeoutDefault)
}

// Address validates a TCP listener's addresses. The advertised host defaults to that of bind.
func (s *Settings) Address(bind string, advertiseHost *string, advertisePort int) {
	s.Int("advertise port", &advertisePort, 0, 0, 65535)
	host, _, err := net.SplitHostPort(bind)
	ip, _ := netip.ParseAddr(host) // a host name gives the zero Addr, which is no wildcard
	switch {
	case err != nil:
		s.Check(fmt.Errorf("bind: %w", err))
	case *advertiseHost == "" && (host == "" || ip.IsUnspecified()):
		s.Check(fmt.Errorf("advertise host: bind is %q, which peers cannot dial: want a host", bind))
	}
	*advertiseHost = cmp.Or(*advertiseHost, host)
}
