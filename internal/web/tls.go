package web

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync"
)

// handshakeRecord is the first byte of a TLS connection. No HTTP method begins with it.
const handshakeRecord = 0x16

// dualListener accepts both TLS and plain text on one port, because probes and Mooncake's routers use plain
// text. The guard decides what each may request.
type dualListener struct {
	net.Listener
	config func() *tls.Config
}

// Accept leaves the choice of protocol to the first Read, which runs in the connection's own goroutine and
// under the server's read timeout.
func (l dualListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &dualConn{conn, sync.OnceValue(func() io.ReadWriter {
		r := bufio.NewReader(conn)
		if first, err := r.Peek(1); err == nil && first[0] == handshakeRecord {
			return tls.Server(bufferedConn{conn, r}, l.config())
		}
		return bufferedConn{conn, r}
	})}, nil
}

type dualConn struct {
	net.Conn
	stream func() io.ReadWriter
}

func (c *dualConn) Read(b []byte) (int, error)  { return c.stream().Read(b) }
func (c *dualConn) Write(b []byte) (int, error) { return c.stream().Write(b) }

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
	if c, ok := r.Context().Value(connKey{}).(*dualConn); ok {
		if conn, ok := c.stream().(*tls.Conn); ok {
			return true, len(conn.ConnectionState().VerifiedChains) > 0
		}
	}
	return false, false
}
