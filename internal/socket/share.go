package socket

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"kvferry/messages"
)

// Share notifies every decode engine that another node's process may start copying into its memory. process
// is a pidfd, which the caller keeps. Once Share returns, the engines get the notification even if this
// node dies. Engines that attach later get it before any other notification. After an error, the process
// must not be given access to their memory.
//
// Call Share only after that process has finished its copies for nodes that have exited. An engine that
// outlived such a node takes the notification as proof that those copies are over.
func (s *Server) Share(node string, process *os.File) error {
	own, err := duplicate(process)
	if err != nil {
		return fmt.Errorf("share with %s: %w", node, err)
	}
	s.mu.Lock()
	if old := s.shared[node]; old != nil {
		_ = old.Close()
	}
	s.shared[node] = own
	s.dropEndedLocked()
	var waits []func() error
	for _, c := range s.owners {
		if c.Role == messages.Role_ROLE_DECODE && c.welcomed {
			waits = append(waits, c.shareLocked(node, own))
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

// dropEndedLocked forgets processes that have ended.
func (s *Server) dropEndedLocked() {
	for node, f := range s.shared {
		ended := control(f, func(fd int) error {
			n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
			if err == nil && n == 1 {
				err = os.ErrProcessDone
			}
			return err
		})
		if errors.Is(ended, os.ErrProcessDone) {
			_ = f.Close()
			delete(s.shared, node)
		}
	}
}

// shareLocked queues the notification for one engine. The returned function waits until the kernel has it.
func (c *connection) shareLocked(node string, process *os.File) func() error {
	own, err := duplicate(process)
	if err != nil {
		return func() error { return err }
	}
	written, err := c.outbox.PutFile(shared(node), own)
	if err != nil {
		c.end(fmt.Errorf("cannot notify the engine: %w", err))
	}
	return func() error {
		select {
		case <-written: // nil after an error, which leaves the other two cases
			return nil
		case <-c.quiet: // the engine has no room left that could grant access
			return nil
		case <-time.After(shareWait):
			err := fmt.Errorf("%s does not read: a message has waited for %s", c.name, shareWait)
			c.end(err)
			return err
		}
	}
}
