package node

import (
	"fmt"
	"time"

	"kvferry/actors"
	decide "kvferry/engine"
)

// silenceLeast is the shortest SilenceTimeout. A healthy engine may leave two seconds between its signs of life.
const silenceLeast = 3 * time.Second

// liveLimits is one version of the settings that Reload can change. It is never modified.
type liveLimits struct {
	socket                   actors.EngineLimits
	drainDelay, drainTimeout time.Duration
	replaced                 chan struct{} // closed when there is a newer version
}

// Reload applies SocketLimits, DrainDelay and DrainTimeout of c to the running node, and ignores the other
// fields. Engines that attach through the socket afterwards get all of SocketLimits. Those that are already
// attached adopt only StallAfter, StalledShare and SilenceTimeout. A drain in progress keeps its
// limits, but a later call to Drain or Close can shorten it with the new DrainTimeout. If Reload returns an
// error, it has changed nothing.
func (n *Node) Reload(c Config) error {
	limits, err := c.liveLimits()
	if err != nil {
		return fmt.Errorf("node: %w", err)
	}
	if old := n.limits.Swap(limits); old != nil {
		close(old.replaced)
	}
	return nil
}

func (c *Config) liveLimits() (*liveLimits, error) {
	if c.DrainDelay < 0 || c.DrainTimeout < 0 {
		return nil, fmt.Errorf("drain delay and timeout: got %v and %v, want 0 or more", c.DrainDelay, c.DrainTimeout)
	}
	if timeout := c.SocketLimits.SilenceTimeout; timeout > 0 && timeout < silenceLeast {
		return nil, fmt.Errorf("engine limits: SilenceTimeout is %v, want at least %v", timeout, silenceLeast)
	}
	socket, err := decide.ResolveNaming(c.SocketLimits)
	return &liveLimits{socket, c.DrainDelay, c.DrainTimeout, make(chan struct{})}, err
}
