package shm

import (
	"os"
	"time"

	"kvferry/transport/rdma/internal/provider"
)

// Config configures a provider. The zero value is ready to use.
type Config struct {
	// WindowWrites is how many incomplete writes a session accepts. 0 means 256.
	WindowWrites int

	// HandshakeTimeout is how long one side waits for the other's Connect. 0 means 10s.
	HandshakeTimeout time.Duration

	// CopyTimeout is how long Revoke and Fence wait for the peer's current copy before they
	// report its grant as open. A longer timeout tolerates an overloaded machine, and a shorter
	// one detects a stopped process sooner. 0 means 1s.
	CopyTimeout time.Duration

	// Sharing, if set, is notified of each peer that can write into this process's memory.
	Sharing Sharing
}

// Sharing is notified of the processes that can write into this process's memory. If the memory
// outlives this process, its owner needs to know which processes may still write to it.
type Sharing interface {
	// Share is called once per session, before the peer receives any memory. This process may
	// have taken the memory over from one that has exited. In that case, the peer has already
	// stopped copying to the old process when Share is called. process is the peer's pidfd; Share
	// must not close it. Share may block, and an error ends the session.
	Share(peer string, process *os.File) error
}

func (c *Config) resolve() error {
	s := provider.Settings{Provider: "shm"}
	s.Session(&c.WindowWrites, &c.HandshakeTimeout)
	s.Timeout("copy timeout", &c.CopyTimeout, copyTimeoutDefault)
	return s.Err
}
