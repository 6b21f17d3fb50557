package verbs

import (
	"context"
	"net"
	"sync"
	"syscall"
	"time"
)

// pipes is a network in memory.
type pipes struct {
	listeners sync.Map // *pipeListener by address
}

type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (n *pipes) listen(bind, _ string, _ int) (net.Listener, string, error) {
	l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	n.listeners.Store(bind, l)
	return l, bind, nil
}

func (n *pipes) dial(ctx context.Context, address string, _ time.Duration) (net.Conn, error) {
	found, ok := n.listeners.Load(address)
	if !ok {
		return nil, syscall.ECONNREFUSED
	}
	l := found.(*pipeListener)
	near, far := net.Pipe()
	select {
	case l.conns <- far:
		return near, nil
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
