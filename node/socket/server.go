package socket

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/time/rate"

	"kvferry/node/socket/api"
)

// Server is the engine socket of a node. Each connection is one attachment of one engine.
type Server struct {
	// Set by Listen.
	host     Host
	group    int
	log      *zap.Logger
	listener *net.UnixListener
	stop     context.Context
	stopping context.CancelCauseFunc

	accepting sync.WaitGroup
	running   sync.WaitGroup // connections
	nameTaken rate.Sometimes // limits the warning about a collision of names

	// Lock mu before any connection's mu.
	mu          sync.Mutex
	connections map[*connection]bool
	owners      []*connection          // connections that own memory, including closed ones that are not quiet yet
	shared      map[string]peerProcess // the processes that may copy into engines' memory, by node
}

var errStopped = errors.New("the node is closing its engine socket")

// Listen creates the socket at path, for the node's user and for group, which may be NoGroup. Engines that
// connect are attached to host.
func Listen(path string, group int, host Host, log *zap.Logger) (*Server, error) {
	l, err := listen(path, group)
	if err != nil {
		return nil, err
	}
	s := &Server{host: host, group: group, log: log, listener: l, connections: map[*connection]bool{}, shared: map[string]peerProcess{}}
	s.nameTaken.Interval = nameTakenEvery
	s.stop, s.stopping = context.WithCancelCause(context.Background())
	s.accepting.Go(s.accept)
	return s, nil
}

// accept accepts connections until the listener is closed.
func (s *Server) accept() {
	var signed time.Time // of the last sign of life; zero while accepting works
	for {
		conn, err := s.listener.AcceptUnix()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil: // most likely out of descriptors
			if signed.IsZero() {
				s.log.Error("the engine socket cannot accept connections; check the limit of open files", zap.Error(err))
			}
			if time.Since(signed) >= signPause {
				signed = time.Now()
				s.signOfLife()
			}
			time.Sleep(acceptPause)
			continue
		}
		signed = time.Time{}
		c := &connection{
			server: s, conn: conn, sends: NewSendQueue(conn), name: "unknown engine",
			ended: make(chan struct{}), quiet: make(chan struct{}), ready: make(chan struct{}),
		}
		if err := s.serve(c); err != nil {
			c.refuse(err) // does not block: a new socket's buffer is empty
			_ = conn.Close()
		}
	}
}

// signOfLife sends each engine an empty message. An engine that can neither connect nor read takes the node for frozen.
func (s *Server) signOfLife() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.connections {
		if c.welcomed {
			_ = c.sends.Put(&api.ToEngine{}) // a full outbox has messages enough
		}
	}
}

func (s *Server) serve(c *connection) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.stop.Err() != nil:
		return errStopped
	case len(s.connections) >= connectionsMax:
		return fmt.Errorf("%d connections are open, want at most %d", len(s.connections), connectionsMax)
	}
	s.connections[c] = true
	s.running.Go(func() {
		defer s.forget(c)
		c.run(s.stop)
	})
	return nil
}

// forget frees a connection's slot.
func (s *Server) forget(c *connection) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.connections, c)
}

// Close ends all connections, detaches their engines, and waits until no transfer can access their memory.
// If ctx ends first, the error names the remaining engines, and their memory stays mapped. No other node
// can take over the socket during the wait.
func (s *Server) Close(ctx context.Context) error {
	s.mu.Lock()
	s.stopping(errStopped)
	for c := range s.connections {
		c.end(errStopped)
	}
	s.mu.Unlock()
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.running.Wait()
	}()
	var late error
	select {
	case <-done:
	case <-ctx.Done():
		late = s.late(ctx)
	}
	err := s.listener.Close()
	s.accepting.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	for node, p := range s.shared {
		p.close()
		delete(s.shared, node)
	}
	if errors.Is(err, net.ErrClosed) { // by an earlier Close
		err = nil
	}
	return errors.Join(late, err)
}

// late returns an error that names the engines that are not quiet.
func (s *Server) late(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	names := make([]string, len(s.owners))
	for i, o := range s.owners {
		names[i] = o.name
	}
	return fmt.Errorf("engine socket: closed while transfers could still access the memory of these engines: [%s]: %w", strings.Join(names, ", "), context.Cause(ctx))
}
