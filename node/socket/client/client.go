// Package client attaches an engine to a node through the engine socket. Tests and benchmarks use it in
// place of a serving engine.
package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"

	"kvferry/engine"
	"kvferry/node/socket"
	"kvferry/node/socket/api"
)

// Attach describes one rank of an engine. The caller keeps ownership of the memory.
type Attach struct {
	socket.Attachment

	// Tell receives the node's notifications in order, on one goroutine. Reading pauses while it runs.
	Tell func(engine.Notice)

	// Shared, if set, is called like Tell with the pidfd of another node that may start copying into the
	// memory. It must close the file.
	Shared func(node string, process *os.File)

	// Lent, if set, gets the descriptor of an outbox, before Tell gets its Map. It must close the file.
	Lent func(outbox *os.File)
}

// Client is an engine that is attached to a node.
type Client struct {
	Engine string // the node's name for this engine
	Node   string // name#incarnation
	Held   []Held // rooms of an earlier attachment that are not quiet

	conn    *net.UnixConn
	sends   *socket.SendQueue
	done    chan struct{}
	err     error // set before done is closed
	running sync.WaitGroup
}

// Dial attaches an engine to the node whose socket is at path. An error may be a
// *socket.RefusedError.
func Dial(ctx context.Context, path string, a Attach) (*Client, error) {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	c := &Client{conn: conn.(*net.UnixConn), done: make(chan struct{})}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	reader := socket.NewFrameReader(c.conn, socket.NotificationBytesMax)
	err = c.attach(reader, &a)
	if !stop() {
		err = errors.Join(context.Cause(ctx), err)
	}
	if err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("attach to %s: %w", path, err)
	}
	c.sends = socket.NewSendQueue(c.conn)
	c.running.Go(func() {
		_ = c.sends.Run() // the reader reports the error
		_ = c.conn.CloseWrite()
	})
	c.running.Go(func() {
		defer close(c.done)
		c.err = c.read(reader, &a)
		c.sends.Close()
	})
	return c, nil
}

func (c *Client) attach(r *socket.FrameReader, a *Attach) error {
	var files []*os.File
	for _, m := range a.Memory {
		if m.Device() == nil {
			files = append(files, m.File())
		}
		for _, part := range m.Exports() {
			files = append(files, part.File)
		}
	}
	wrote := socket.WriteFrame(c.conn, attach(&a.Attachment), files...)
	m := &api.ToEngine{}
	if _, err := r.Read(m, 0); err != nil { // the node may answer even if the write failed
		return errors.Join(wrote, err)
	}
	if m.GetAttached() == nil {
		return refused(m)
	}
	c.Engine, c.Node, c.Held = m.GetAttached().GetEngine(), m.GetAttached().GetNode(), held(m.GetAttached().GetHeld())
	return nil
}

// read dispatches the node's messages until the connection ends.
func (c *Client) read(r *socket.FrameReader, a *Attach) error {
	for {
		m := &api.ToEngine{}
		files, err := r.Read(m, 1)
		if err != nil {
			return err
		}
		if m.GetRefused() != nil {
			return refused(m)
		}
		if m.GetShared() != nil && len(files) == 1 && a.Shared != nil {
			a.Shared(m.GetShared().GetNode(), files[0])
			continue
		}
		if m.GetMap() != nil && len(files) == 1 && a.Lent != nil {
			a.Lent(files[0])
			files = nil
		}
		for _, f := range files {
			_ = f.Close()
		}
		if w := notification(m); w != nil {
			a.Tell(w)
		}
	}
}

// Send queues a call. It does not block.
func (c *Client) Send(call engine.Call) error { return c.sends.Put(message(call)) }

// SendFile is like Send, but also sends a file and then closes it. The file may be nil.
func (c *Client) SendFile(call engine.Call, file *os.File) error {
	_, err := c.sends.PutFile(message(call), file)
	return err
}

// Done returns a channel that is closed when the connection has ended.
func (c *Client) Done() <-chan struct{} { return c.done }

// Err returns why the connection ended. Call it only after Done is closed.
func (c *Client) Err() error { return c.err }

// Close ends the attachment. The node may still access the memory for a while; the next attachment of that
// memory learns which pages are held.
func (c *Client) Close() error {
	err := c.conn.Close()
	c.sends.Close()
	c.running.Wait()
	return err
}
