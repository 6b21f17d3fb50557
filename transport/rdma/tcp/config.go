package tcp

import (
	"cmp"
	"fmt"
	"time"

	"kvferry/internal/provider"
)

// Config is one provider. Bind is required; the zero value of everything else is
// ready to use.
type Config struct {
	// Bind is the host:port to listen at. Port 0 takes a free one.
	Bind string

	// AdvertiseHost is the host that peers dial. "" means the host of Bind, which is
	// then not a wildcard.
	AdvertiseHost string

	// AdvertisePort is the port that peers dial, where address translation gives it another
	// number. 0 means the one that is listened on.
	AdvertisePort int

	// Connections is how many connections this side makes to a peer that it dials:
	// 1 to 64. 0 means 4.
	Connections int

	// FrameBytes is the payload of one frame at most, 4 KiB to 64 MiB. Larger costs
	// less for each byte; smaller lets tags take turns sooner. 0 means 4 MiB.
	FrameBytes int

	// WindowBytes is how much of one connection may wait for its ack, at least
	// FrameBytes. 0 means two frames.
	WindowBytes int

	// Checksum is which frames that this side sends have a CRC32C that the receiver
	// checks before it tells of an arrival. A frame that fails it costs the session,
	// and what was in flight is sent again. "" means ChecksumSampled.
	Checksum Checksum

	// WindowWrites is how many writes a session accepts before ErrFull. 0 means 256.
	WindowWrites int

	// DialTimeout is how long one connection may take to be made. 0 means 5s.
	DialTimeout time.Duration

	// HandshakeTimeout is how long one side waits for the other's Connect. 0 means
	// 10s.
	HandshakeTimeout time.Duration

	// UserTimeout is how long sent bytes may stay unacknowledged by the peer's
	// kernel, also because the peer does not read, before the session is lost. 0
	// means 20s.
	UserTimeout time.Duration

	// KeepAlive is how long a connection is idle before it is probed, at most 32767s, which is
	// the kernel's limit; after three probes without an answer the session is lost. 0 means 5s.
	KeepAlive time.Duration
}

// Checksum is a policy of sums.
type Checksum string

const (
	ChecksumOff     Checksum = "off"     // TCP's own 16 bits, and those of the links
	ChecksumSampled Checksum = "sampled" // one frame of 16: finds broken hardware
	ChecksumFull    Checksum = "full"    // every frame: no byte is used that was not checked
)

// Check refuses what is no policy; "" is the default.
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
	s.Int("connections", &c.Connections, connectionsDefault, 1, connectionsMax)
	s.Int("frame bytes", &c.FrameBytes, frameBytesDefault, frameBytesMin, frameBytesMax)
	s.Int("window bytes", &c.WindowBytes, windowFullFrames*c.FrameBytes, c.FrameBytes, 1<<40)
	s.Session(&c.WindowWrites, &c.HandshakeTimeout)
	c.Checksum = cmp.Or(c.Checksum, ChecksumSampled)
	s.Check(c.Checksum.Check())
	s.Timeout("dial timeout", &c.DialTimeout, provider.DialTimeoutDefault)
	s.Timeout("user timeout", &c.UserTimeout, userTimeoutDefault)
	s.Duration("keep-alive", &c.KeepAlive, keepAliveDefault, keepAliveMost)
	s.Address(c.Bind, &c.AdvertiseHost, c.AdvertisePort)
	return s.Err
}

// sums reports whether a frame, by its number on its connection, has a sum.
func (c *Config) sums(number uint64) bool {
	return c.Checksum == ChecksumFull || c.Checksum == ChecksumSampled && number%sampleEvery == 1
}
