package tcp

import (
	"cmp"
	"fmt"
	"time"

	"kvferry/transport/rdma/internal/provider"
)

// Config configures a provider. Only Bind is required.
type Config struct {
	// Bind is the host:port to listen on. Port 0 picks a free port.
	Bind string

	// AdvertiseHost is the host that peers dial. It defaults to Bind's, unless that is a
	// wildcard.
	AdvertiseHost string

	// AdvertisePort is the port that peers dial, for use behind NAT. 0 means the listening
	// port.
	AdvertisePort int

	// Connections fixes the number of a session's connections, 1 to 64. 0 means 4, and up to 32
	// after Widen. The dialer's value applies. If that is 0, the listener's applies, but the session
	// has at least 4.
	Connections int

	// FrameBytes is the largest payload of a frame, 4 KiB to 64 MiB. Large frames cost less per
	// byte, and small ones let tags take turns sooner. 0 means 4 MiB. A session with 8 connections
	// or more uses a part of it and of WindowBytes, down to a quarter.
	FrameBytes int

	// WindowBytes bounds the unacknowledged bytes per connection. It must be at least
	// FrameBytes. 0 means two frames.
	WindowBytes int

	// Checksum selects the outgoing frames that carry a CRC32C. The receiver verifies it before
	// it reports the arrival. A mismatch ends the session, and the writes in flight complete as
	// Unknown. "" means ChecksumSampled.
	Checksum Checksum

	// WindowWrites is how many posted writes of a session may await completion. 0 means 256.
	WindowWrites int

	// DialTimeout bounds the time to open a TCP connection. 0 means 5s.
	DialTimeout time.Duration

	// HandshakeTimeout is how long one side waits for the other's Connect. It includes the TLS
	// handshake. 0 means 10s.
	HandshakeTimeout time.Duration

	// UserTimeout ends the session if the peer's kernel acknowledges no sent data for this
	// long, which also happens if the peer stops reading. It is extended if KeepAlive and three
	// probes, one second apart, do not fit in it. 0 means 20s.
	UserTimeout time.Duration

	// KeepAlive is how long a connection may be idle before it is probed, at most 32767s. The
	// session ends once the peer has been silent for UserTimeout and has missed at least three
	// probes. 0 means 5s.
	KeepAlive time.Duration

	// TLS encrypts every connection and authenticates both of its ends. nil means plaintext. A
	// provider with TLS and one without refuse each other.
	TLS *TLS
}

// Check returns an error for an invalid setting. Bind may be empty.
func (c Config) Check() error {
	c.Bind = cmp.Or(c.Bind, "127.0.0.1:0")
	return c.resolve()
}

// Checksum selects which frames carry a checksum.
type Checksum string

const (
	ChecksumOff     Checksum = "off"     // rely on the checksums of TCP and the link layer
	ChecksumSampled Checksum = "sampled" // one frame in 16, enough to detect broken hardware
	ChecksumFull    Checksum = "full"    // every frame
)

// Check returns an error for an unknown value. "" is valid and means the default.
func (p Checksum) Check() error {
	switch p {
	case "", ChecksumOff, ChecksumSampled, ChecksumFull:
		return nil
	}
	return fmt.Errorf("checksum: got %q, want off, sampled or full", string(p))
}

// resolve fills in defaults and rejects invalid settings.
func (c *Config) resolve() error {
	s := provider.Settings{Provider: "tcp"}
	s.Int("connections", &c.Connections, connectionsPerRank, 1, connectionsMax)
	s.Int("frame bytes", &c.FrameBytes, frameBytesDefault, frameBytesMin, frameBytesMax)
	s.Int("window bytes", &c.WindowBytes, windowFullFrames*c.FrameBytes, c.FrameBytes, 1<<40)
	s.Session(&c.WindowWrites, &c.HandshakeTimeout)
	c.Checksum = cmp.Or(c.Checksum, ChecksumSampled)
	s.Check(c.Checksum.Check())
	s.Timeout("dial timeout", &c.DialTimeout, provider.DialTimeoutDefault)
	s.Timeout("user timeout", &c.UserTimeout, userTimeoutDefault)
	s.Duration("keep-alive", &c.KeepAlive, keepAliveDefault, keepAliveMost)
	s.Address(c.Bind, &c.AdvertiseHost, c.AdvertisePort)
	if c.TLS != nil {
		s.Check(c.TLS.check())
	}
	return s.Err
}

// frameAndWindow returns the bytes of a frame and of a stripe's window. More stripes get smaller
// ones, so that a few writes reach them all, and no slow stripe is left with a long tail.
func (c *Config) frameAndWindow(stripes int) (frame, window int) {
	divisor := min(max(stripes/connectionsPerRank, 1), divisorMost)
	return max(c.FrameBytes/divisor, frameBytesMin), c.WindowBytes / divisor
}

// sums reports whether the frame with this number carries a checksum.
func (c *Config) sums(number uint64) bool {
	return c.Checksum == ChecksumFull || c.Checksum == ChecksumSampled && number%sampleEvery == 1
}
