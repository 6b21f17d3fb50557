package socket

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"kvferry/messages"
)

// Share notifies every decode engine that another node's process may start copying into its memory. process
// is a pidfd, which the caller keeps. Once Share returns, the engines get the notification even if this
// node dies. Engines that attach later get it before any other notification. After an error, the process
// must not be given access to their memory.
//
// An engine can outlive its node and attach to a new one, while that process still copies data for the old
// node's rooms. Call Share only after the process has finished all copies for nodes that have exited. The
// engine takes the notification as proof that those copies have finished.
func (s *Server) Share(node string, process *os.File) error {
	own, err := rememberProcess(process)
	if err != nil {
		return fmt.Errorf("share with %s: %w", node, err)
	}
	s.mu.Lock()
	if old, known := s.shared[node]; known {
		old.close()
	} else {
		s.dropEndedLocked()
	}
	s.shared[node] = own
	var waits []func() error
	for _, c := range s.owners {
		if c.writtenByPeers() && c.welcomed {
			waits = append(waits, c.shareLocked(node, process))
		}
	}
	s.mu.Unlock()
	errs := make([]error, len(waits))
	var all sync.WaitGroup
	for i, wait := range waits {
		all.Go(func() { errs[i] = wait() })
	}
	all.Wait()
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("share with %s: %w", node, err)
	}
	return nil
}

// writtenByPeers reports whether other processes may write into the engine's cache. A card that writes into an
// exported cache stops with this node's process.
func (a *Attachment) writtenByPeers() bool {
	return a.Role == messages.Role_ROLE_DECODE && a.SlotBytes == 0
}

// HasShared reports whether Share has recorded a node's process. The server announces each recorded
// process to its decode engines.
func (s *Server) HasShared(node string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, known := s.shared[node]
	return known
}

// dropEndedLocked forgets processes that have ended.
func (s *Server) dropEndedLocked() {
	for node, p := range s.shared {
		if p.ended() {
			p.close()
			delete(s.shared, node)
			for _, c := range s.owners {
				delete(c.notified, node)
			}
		}
	}
}

// shareLocked queues the notification for one engine. The returned function waits until the kernel has it.
func (c *connection) shareLocked(node string, process *os.File) func() error {
	if wait := c.notified[node]; wait != nil {
		// Share is called again whenever the idle link to that node reconnects. Repeated notifications would
		// fill a paused engine's socket.
		return wait
	}
	own, err := duplicate(process)
	if err != nil {
		return func() error { return err }
	}
	written, err := c.sends.PutFile(shared(node), own)
	if err != nil {
		c.end(fmt.Errorf("cannot notify the engine: %w", err))
	}
	c.notified[node] = func() error {
		for range shareWaitSteps {
			select {
			case <-written: // if PutFile failed, written is nil and only the other two cases can fire
				return nil
			case <-c.quiet: // all of the engine's rooms have ended, so none can grant access
				return nil
			case <-time.After(shareWait / shareWaitSteps):
			}
		}
		err := fmt.Errorf("%s does not read its socket: a message has waited for %s", c.name, shareWait)
		c.end(err)
		return err
	}
	return c.notified[node]
}
