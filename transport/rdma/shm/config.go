package shm

import (
	"os"
	"time"

	"kvferry/internal/provider"
)

// Config is one provider. The zero value is ready to use.
type Config struct {
	// WindowWrites is how many writes a session accepts before ErrFull. 0 means 256.
	WindowWrites int

	// HandshakeTimeout is how long one side waits for the other's Connect. 0 means
	// 10s.
	HandshakeTimeout time.Duration

	// CopyTimeout is how long Revoke and Fence wait for a copy that the peer has
	// begun before they call its grant open. Longer rides out a machine that is
	// overloaded; shorter tells sooner of a process that was stopped. 0 means 1s.
	CopyTimeout time.Duration

	// Sharing is told of each peer that can copy into memory of this process. nil: nobody is.
	Sharing Sharing
}

// Sharing is told whose processes can copy into memory of this process. Memory that outlives
// this process needs it: whoever has it too must know whose copies go on.
type Sharing interface {
	// Share is called in each session before the peer has any of the memory: with its name,
	// and a pidfd of its process, which stays the provider's. It may wait; an error ends the
	// session. By then the peer's copies into memory of processes that had ended are over.
	Share(peer string, process *os.File) error
}

// resolve fills in defaults and rejects invalid settings.
func (c *Config) resolve() error {
	s := provider.Settings{Provider: "shm"}
	s.Session(&c.WindowWrites, &c.HandshakeTimeout)
	s.Timeout("copy timeout", &c.CopyTimeout, copyTimeoutDefault)
	return s.Err
}
