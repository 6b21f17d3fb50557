package verbs

import (
	"cmp"
	"fmt"
	"time"

	"kvferry/internal/provider"
)

// Config is one provider. Bind is required; the zero value of everything else is
// ready to use.
type Config struct {
	// Bind is the host:port at which peers reach the channel of a session, by TCP. It
	// carries queue pair numbers and grants, no payload. Port 0 takes a free one.
	Bind string

	// AdvertiseHost is the host that peers dial. "" means the host of Bind, which is
	// then not a wildcard.
	AdvertiseHost string

	// AdvertisePort is the port that peers dial, where address translation gives it another
	// number. 0 means the one that is listened on.
	AdvertisePort int

	// Devices are the ports to use, in this order. Empty: those that Choose takes.
	Devices []Pick

	// QueuePairs is how many stripes a pair of ports has, 1 to 16. 0 means 2. The side
	// that dials decides.
	QueuePairs int

	// ChunkBytes is how much one arrival tells of at most, 4 KiB to 1 GiB. 0 means
	// 4 MiB.
	ChunkBytes int

	// RegionBytes is the most that one registration covers, 4 KiB or more; the device's
	// own limit holds, too. 0 means 2 GiB.
	RegionBytes uint64

	// TrafficClass is that of the packets of RoCE, 0 to 255: the DSCP times 4. It
	// chooses the lossless class where the network has one.
	TrafficClass int

	// ServiceLevel is that of the packets, 0 to 15 on InfiniBand, 0 to 7 on RoCE.
	ServiceLevel int

	// Timeout is when a packet without an answer is sent again: 4.096 us << Timeout, 1
	// to 20. 0 means 14, 67 ms.
	Timeout int

	// Retries is how often, 1 to 6. 0 means 6. 7 means retry forever on some devices.
	Retries int

	// StrictOrdering registers memory without relaxed ordering, which some hosts need
	// to reach the rate of the link. Arrivals are right with either.
	StrictOrdering bool

	// WindowWrites is how many writes a session accepts before ErrFull. 0 means 256.
	WindowWrites int

	// StallTimeout is how long the chain that is next to complete may take, whatever the
	// device says. 0 means 6s, or what Timeout and Retries may take if that is longer.
	StallTimeout time.Duration

	// GoneTimeout is how long the peer may take to destroy its end of a stripe that was
	// lost, and this side's device to tell of what the peer says has landed. 0 means 3s.
	GoneTimeout time.Duration

	// DestroyTimeout is how long a fence waits for the device to destroy a queue pair.
	// 0 means 5s.
	DestroyTimeout time.Duration

	// DialTimeout is how long the channel may take to be made. 0 means 5s.
	DialTimeout time.Duration

	// HandshakeTimeout is how long one side waits for the other's Connect, and for the
	// queue pairs. 0 means 10s.
	HandshakeTimeout time.Duration

	// Sysfs is where the kernel tells of devices. "" means /sys.
	Sysfs string

	// Log is told what was chosen and what was lost; nil: nobody is.
	Log func(level Level, text string)

	fabric fabric        // nil: libibverbs
	drain  time.Duration // drainTimeout, but in tests
}

// Level is how much a message matters.
type Level uint8

const (
	// Debug is what was not chosen, and why.
	Debug Level = iota
	// Info is what an operator wants to have seen once.
	Info
	// Warn is what makes it slower than it could be.
	Warn
)

// Check says which setting cannot be. Bind may be missing.
func (c Config) Check() error {
	c.Bind = cmp.Or(c.Bind, "127.0.0.1:0")
	return c.resolve()
}

// retriesTake is how long a packet without an answer is sent again, by the formula.
func (c *Config) retriesTake() time.Duration {
	return retryUnit << c.Timeout * time.Duration(c.Retries+1)
}

// resolve fills in defaults and rejects invalid settings.
func (c *Config) resolve() error {
	c.Sysfs = cmp.Or(c.Sysfs, hostSysfs)
	c.drain = cmp.Or(c.drain, drainTimeout)
	if c.Log == nil {
		c.Log = func(Level, string) {}
	}
	s := provider.Settings{Provider: "verbs"}
	s.Int("queue pairs", &c.QueuePairs, queuePairsDefault, 1, queuePairsMax)
	s.Int("chunk bytes", &c.ChunkBytes, chunkBytesDefault, chunkBytesMin, chunkBytesMax)
	s.Int("traffic class", &c.TrafficClass, 0, 0, 255)
	s.Int("service level", &c.ServiceLevel, 0, 0, 15)
	s.Int("timeout", &c.Timeout, timeoutDefault, 1, timeoutMax)
	s.Int("retries", &c.Retries, retriesDefault, 1, retriesMost)
	if c.RegionBytes = cmp.Or(c.RegionBytes, regionBytesDefault); c.RegionBytes < regionBytesMin {
		s.Check(fmt.Errorf("region bytes: got %d, want at least %d", c.RegionBytes, regionBytesMin))
	}
	if s.Err != nil {
		return s.Err // retriesTake needs a valid Timeout
	}
	c.RegionBytes &^= regionBytesMin - 1
	s.Session(&c.WindowWrites, &c.HandshakeTimeout)
	s.Timeout("stall timeout", &c.StallTimeout, max(stallTimeoutDefault, retrySlack*c.retriesTake()))
	s.Timeout("gone timeout", &c.GoneTimeout, goneTimeoutDefault)
	s.Timeout("destroy timeout", &c.DestroyTimeout, destroyTimeoutDefault)
	s.Timeout("dial timeout", &c.DialTimeout, provider.DialTimeoutDefault)
	s.Address(c.Bind, &c.AdvertiseHost, c.AdvertisePort)
	return s.Err
}
