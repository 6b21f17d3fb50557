package verbs

import (
	"cmp"
	"fmt"
	"time"

	"kvferry/internal/partition"
	"kvferry/transport/rdma/internal/provider"
)

// Config configures a provider. Only Bind is required.
type Config struct {
	// Bind is the TCP host:port for control channels, which carry queue pair numbers and grants
	// but no payload. Port 0 picks a free port.
	Bind string

	// AdvertiseHost is the host that peers dial. It defaults to Bind's, unless that is a
	// wildcard.
	AdvertiseHost string

	// AdvertisePort is the port that peers dial, for use behind NAT. 0 means the listening
	// port.
	AdvertisePort int

	// Devices lists the ports to use, in order. If it is empty, Choose selects them.
	// A port that is down is used once it comes up, but at least one must be usable at the start.
	Devices []Pick

	// QueuePairs is the number of stripes per pair of ports, 1 to 16. The dialer's value
	// applies. 0 means 2.
	QueuePairs int

	// ChunkBytes is the maximum payload of one chunk, 4 KiB to 1 GiB. 0 means 4 MiB.
	ChunkBytes int

	// RegionBytes is the largest single registration, at least 4 KiB. The device's own limit
	// applies too. 0 means 2 GiB.
	RegionBytes uint64

	// TrafficClass marks RoCE packets, for example to select a lossless class: DSCP times 4, 1
	// to 255, or TrafficClassZero. 0 means the class that the port is configured with, or else 106 on
	// RoCE v2, as in UCX.
	TrafficClass int

	// PartitionKey is the InfiniBand partition to use, such as 0x8001. 0 means each port's first key with full
	// membership, or else its key at index 0.
	PartitionKey int

	// ServiceLevel is the packets' service level: 0 to 15 on InfiniBand, 0 to 7 on RoCE.
	ServiceLevel int

	// Timeout, 1 to 20, sets the retransmission timeout to 4.096 us << Timeout. 0 means 14, or
	// 67 ms.
	Timeout int

	// Retries is the number of retransmissions, 1 to 6; some devices treat 7 as infinite. 0
	// means 6.
	Retries int

	// StrictOrdering disables PCIe relaxed ordering. Arrivals are correct either way, but some
	// hosts reach the link rate only with relaxed ordering.
	StrictOrdering bool

	// WindowWrites is how many incomplete writes a session accepts. 0 means 256.
	WindowWrites int

	// StallTimeout aborts a stripe whose oldest chunk does not complete in time, even if the
	// device reports no error. 0 means 6s, or longer if Timeout and Retries need it.
	StallTimeout time.Duration

	// GoneTimeout bounds two waits: for the peer to destroy its end of a lost stripe, and for
	// the local device to report arrivals that the peer says have landed. 0 means 3s.
	GoneTimeout time.Duration

	// DestroyTimeout is how long a fence waits for queue pairs to be destroyed. 0 means 5s.
	DestroyTimeout time.Duration

	// DialTimeout bounds the time to open a TCP connection. 0 means 5s.
	DialTimeout time.Duration

	// HandshakeTimeout bounds the wait for the peer's Connect and its queue pairs. 0 means 10s.
	HandshakeTimeout time.Duration

	// Sysfs is the mount point of sysfs. "" means /sys.
	Sysfs string

	// Log, if set, receives messages about chosen ports and lost stripes.
	Log func(level Level, text string)

	network  network       // nil: TCP
	fabric   fabric        // nil: libibverbs
	drain    time.Duration // overrides drainTimeout in tests
	patience time.Duration // overrides patienceDefault in tests
}

// TrafficClassZero is the value of Config.TrafficClass for class 0.
const TrafficClassZero = -1

// TrafficClassOf returns the traffic class that a port's packets get.
func (c Config) TrafficClassOf(port Choice) int {
	switch {
	case c.TrafficClass != 0:
		return max(c.TrafficClass, 0)
	case port.GID.Type == TypeRoCEv2:
		return cmp.Or(port.Port.TrafficClass, trafficClassDefault)
	}
	return 0
}

// Level is the severity of a log message.
type Level uint8

const (
	// Debug explains why a port was not chosen.
	Debug Level = iota
	// Info reports the ports in use and restored stripes.
	Info
	// Warn reports failures and reduced performance.
	Warn
)

// Check returns an error for the first invalid setting. Bind may be empty.
func (c Config) Check() error {
	c.Bind = cmp.Or(c.Bind, "127.0.0.1:0")
	return c.resolve()
}

// retriesTake returns the nominal time until the device gives up on a packet.
func (c *Config) retriesTake() time.Duration {
	return retryUnit << c.Timeout * time.Duration(c.Retries+1)
}

// resolve fills in defaults and rejects invalid settings.
func (c *Config) resolve() error {
	c.Sysfs = cmp.Or(c.Sysfs, hostSysfs)
	c.drain = cmp.Or(c.drain, drainTimeout)
	if c.network == nil {
		c.network = tcpNetwork{}
	}
	c.patience = cmp.Or(c.patience, patienceDefault)
	if c.Log == nil {
		c.Log = func(Level, string) {}
	}
	s := provider.Settings{Provider: "verbs"}
	s.Int("queue pairs", &c.QueuePairs, queuePairsDefault, 1, queuePairsMax)
	s.Int("chunk bytes", &c.ChunkBytes, chunkBytesDefault, chunkBytesMin, chunkBytesMax)
	if c.TrafficClass != TrafficClassZero {
		s.Int("traffic class", &c.TrafficClass, 0, 0, 255)
	}
	if c.PartitionKey != 0 && (c.PartitionKey>>16 != 0 || !partition.Key(c.PartitionKey).Valid()) {
		s.Check(fmt.Errorf("partition key: got %#x, want 0x1 to 0x7fff, or 0x8001 to 0xffff", c.PartitionKey))
	}
	s.Int("service level", &c.ServiceLevel, 0, 0, 15)
	s.Int("timeout", &c.Timeout, timeoutDefault, 1, timeoutMax)
	s.Int("retries", &c.Retries, retriesDefault, 1, retriesMost)
	c.RegionBytes = cmp.Or(c.RegionBytes, regionBytesDefault)
	if c.RegionBytes < regionBytesMin {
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
