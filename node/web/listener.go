package web

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync"
	"time"
)

// The first bytes of a TLS connection, and of a gossip stream with a cluster's label. No HTTP method begins with either.
const (
	handshakeRecord = 0x16
	gossipLabel     = 244
)

// sharedListener accepts TLS, plain text and gossip on one port, because probes and Mooncake's routers use plain
// text. The guard decides what each may request.
type sharedListener struct {
	net.Listener
	config func() *tls.Config // may be nil
	gossip func(net.Conn)     // may be nil
}

// Accept leaves the choice of protocol to the first Read, which runs in the connection's own goroutine and
// under the server's read timeout.
func (l sharedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &sharedConn{Conn: conn, stream: sync.OnceValue(func() io.ReadWriter {
		r := bufio.NewReader(conn)
		switch first, err := r.Peek(1); {
		case err == nil && first[0] == handshakeRecord && l.config != nil:
			return tls.Server(bufferedConn{conn, r}, l.config())
		case err == nil && first[0] == gossipLabel && l.gossip != nil:
			return lend(bufferedConn{conn, r}, l.gossip)
		}
		return bufferedConn{conn, r}
	})}, nil
}

// lend gives a connection away until its taker closes it. What it returns has no request for the HTTP server.
func lend(conn net.Conn, take func(net.Conn)) io.ReadWriter {
	closed := make(chan struct{})
	take(lentConn{conn, sync.OnceFunc(func() { close(closed) })})
	select {
	case <-closed:
	case <-time.After(readWait):
	}
	return &bytes.Buffer{}
}

type lentConn struct {
	net.Conn
	closed func()
}

func (c lentConn) Close() error {
	defer c.closed()
	return c.Conn.Close()
}

type sharedConn struct {
	net.Conn
	stream func() io.ReadWriter

	checkOwner sync.Once // sets ownerErr
	ownerErr   error
}

func (c *sharedConn) Read(b []byte) (int, error)  { return c.stream().Read(b) }
func (c *sharedConn) Write(b []byte) (int, error) { return c.stream().Write(b) }

// CloseWrite lets net/http deliver an error response to a client whose request it has not read to the end.
func (c *sharedConn) CloseWrite() error { return c.Conn.(*net.TCPConn).CloseWrite() }

type bufferedConn struct {
	net.Conn
	r *bufio.Reader
}

func (c bufferedConn) Read(b []byte) (int, error) { return c.r.Read(b) }

type connKey struct{}

func withConn(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// tlsOf reports whether a request came over TLS, and whether its client has a valid certificate.
func tlsOf(r *http.Request) (encrypted, certified bool) {
	if c, ok := r.Context().Value(connKey{}).(*sharedConn); ok {
		if conn, ok := c.stream().(*tls.Conn); ok {
			return true, len(conn.ConnectionState().VerifiedChains) > 0
		}
	}
	return false, false
}
