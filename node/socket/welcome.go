package socket

import (
	"errors"
	"fmt"
	"os"
	"time"

	"go.uber.org/zap"

	"kvferry/node/socket/api"
)

// welcome confirms an attachment. It sends the rooms that earlier attachments still hold, and the processes
// that may copy into the memory. It returns when the kernel has accepted these messages.
func (s *Server) welcome(c *connection) error {
	if err := c.conn.SetWriteDeadline(time.Now().Add(firstMessageWait)); err != nil {
		return err
	}
	a, processes, err := s.greeting(c)
	if err == nil {
		err = WriteFrame(c.conn, &api.ToEngine{Body: &api.ToEngine_Attached{Attached: a}})
	}
	for node, f := range processes { // their order does not matter
		if err == nil {
			err = WriteFrame(c.conn, shared(node), f)
		}
		_ = f.Close()
	}
	if err != nil {
		return fmt.Errorf("confirm the attachment: %w", err)
	}
	s.log.Info("engine of another process attached", zap.Stringer("engine", c.engine.ID()), zap.String("software", c.Software), zap.Int("held", len(a.GetHeld())))
	return c.conn.SetWriteDeadline(time.Time{})
}

// greeting returns the data that welcome sends. Later notifications wait in the outbox until welcome has
// sent this data.
func (s *Server) greeting(c *connection) (a *api.Attached, processes map[string]*os.File, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	a = &api.Attached{Version: Version, Engine: c.engine.ID().String(), Node: s.host.Node().String(), Features: features, Gossip: s.host.Gossip()}
	a.Held, a.Moved = held(c.Held), c.Moved
	c.welcomed, c.notified = true, map[string]func() error{}
	c.freeLocked()
	if !c.writtenByPeers() {
		return a, nil, nil
	}
	s.dropEndedLocked()
	processes = map[string]*os.File{}
	for node, p := range s.shared {
		own, err := p.open()
		if errors.Is(err, os.ErrProcessDone) {
			continue
		}
		if err != nil {
			return a, processes, err
		}
		processes[node] = own
	}
	return a, processes, nil
}
