package socket

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"kvferry/messages"
	"kvferry/node/socket/api"
)

// goodbye passes on a connection's first Goodbye, and answers it.
func (c *connection) goodbye() {
	if c.parting.Load() {
		return
	}
	c.parting.Store(true)
	c.server.expectGoodbyes(c.engine.ID().Instance)
	c.engine.End(false, func() {
		_ = c.sends.Put(&api.ToEngine{Body: &api.ToEngine_Goodbye{Goodbye: &api.Goodbye{}}}) // the engine need not wait
	})
}

// expectGoodbyes notes that the attached ranks of an instance are about to stop.
func (s *Server) expectGoodbyes(instance string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.connections {
		if c.welcomed && c.engine.ID().Instance == instance {
			c.followBy = time.Now().Add(followWait)
		}
	}
}

// awaitGoodbye lets read go on after a write to a closed socket, because the engine's last calls may be unread. ctx ends with read.
func (c *connection) awaitGoodbye(ctx context.Context, written error) {
	if c.Goodbye && (errors.Is(written, unix.EPIPE) || errors.Is(written, unix.ECONNRESET)) {
		select {
		case <-ctx.Done():
		case <-time.After(refusalWait):
		}
	}
}

// Orphan reports as lost the engines that owe a goodbye, because their server has ended. Their connections do not show
// that in time: the kernel closes a process's files only after it has freed its memory, which can take seconds.
func (s *Server) Orphan() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.connections {
		if c.welcomed && c.Goodbye {
			c.engine.End(true, nil)
		}
	}
}

// Parting returns the attached engines that have said goodbye, or are expected to follow another rank's, in no order.
//
// A slow rank that lost its node would start another, and attach to it. The peers would take that for a new start of the
// instance, which the earlier goodbye does not cover.
func (s *Server) Parting() (engines []messages.Engine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.connections {
		if (c.parting.Load() || time.Now().Before(c.followBy)) && !isClosed(c.ended) {
			engines = append(engines, c.engine.ID())
		}
	}
	return engines
}
