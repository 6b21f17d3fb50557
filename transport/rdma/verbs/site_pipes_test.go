package verbs

import (
	"context"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// pipes is a network in memory.
type pipes struct {
	listeners sync.Map // *pipeListener by address
}

type pipeListener struct {
	host   *Host
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

// hostPipes is that network as one host sees it.
type hostPipes struct {
	*pipes
	host *Host
}

// holdStep is how often a held channel looks whether it may go on.
const holdStep = 50 * time.Millisecond

// heldConn is one end of a pipe. While its host holds the channels, neither its bytes nor its end reach the peer.
type heldConn struct {
	net.Conn
	host     *Host
	deadline atomic.Pointer[time.Time] // for writes
}

func (c *heldConn) Write(b []byte) (int, error) {
	for c.host.holds.Load() {
		if at := c.deadline.Load(); at != nil && !at.IsZero() && !time.Now().Before(*at) {
			return 0, os.ErrDeadlineExceeded
		}
		time.Sleep(holdStep)
	}
	return c.Conn.Write(b)
}

func (c *heldConn) SetDeadline(at time.Time) error {
	c.deadline.Store(&at)
	return c.Conn.SetDeadline(at)
}

func (c *heldConn) SetWriteDeadline(at time.Time) error {
	c.deadline.Store(&at)
	return c.Conn.SetWriteDeadline(at)
}

func (c *heldConn) Close() error {
	if !c.host.holds.Load() {
		return c.Conn.Close()
	}
	go func() {
		for c.host.holds.Load() {
			time.Sleep(holdStep)
		}
		_ = c.Conn.Close()
	}()
	return c.SetDeadline(time.Now())
}

func (n hostPipes) listen(bind, _ string, _ int) (net.Listener, string, error) {
	l := &pipeListener{host: n.host, conns: make(chan net.Conn), closed: make(chan struct{})}
	n.listeners.Store(bind, l)
	return l, bind, nil
}

func (n hostPipes) dial(ctx context.Context, address string, timeout time.Duration) (net.Conn, error) {
	found, ok := n.listeners.Load(address)
	if !ok {
		return nil, syscall.ECONNREFUSED
	}
	l := found.(*pipeListener)
	for until := time.Now().Add(timeout); n.host.holds.Load() || l.host.holds.Load(); time.Sleep(holdStep) {
		if ctx.Err() != nil || time.Now().After(until) {
			return nil, os.ErrDeadlineExceeded
		}
	}
	near, far := net.Pipe()
	select {
	case l.conns <- &heldConn{Conn: far, host: l.host}:
		return &heldConn{Conn: near, host: n.host}, nil
	case <-l.closed:
		return nil, syscall.ECONNREFUSED
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *pipeListener) Addr() net.Addr { return &net.TCPAddr{} }
