package tcp

import (
	"crypto/tls"
	"errors"
	"net"
	"sync"
)

// stream is a socket, with or without TLS.
type stream struct {
	sock    *net.TCPConn
	records *records // nil without TLS
}

// plaintext returns the connection that carries the provider's messages. Only sock is ever
// closed, because closing a tls.Conn writes to the peer and can block.
func (s *stream) plaintext() net.Conn {
	if s.records != nil {
		return s.records.tls
	}
	return s.sock
}

// encrypt runs a TLS handshake. side is tls.Client or tls.Server.
func (s *stream) encrypt(side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config) error {
	s.records = &records{wire: batchConn{Conn: s.sock}}
	s.records.tls = side(&s.records.wire, config)
	return s.records.tls.Handshake()
}

// records is the TLS state of a connection. Calls of crypto/tls can wait for the peer, so they must
// not touch registered memory. The plaintext of each record passes through a private buffer:
// records.in or records.out.
type records struct {
	tls  *tls.Conn
	wire batchConn
	in   []byte // owned by the reader
	out  []byte // owned by the writer
}

// start prepares for frames. Only connections of an established session get buffers.
func (r *records) start() {
	r.in, r.out = make([]byte, recordBytes), make([]byte, recordBytes)
	r.wire.batching = true
}

// encryptAll is writeAll for a connection with TLS.
func (c *conn) encryptAll() error {
	r := c.records
	for c.out.left > 0 {
		for i := 0; i < batchRecords && c.out.left > 0; i++ {
			if _, err := r.tls.Write(c.gather(r.out)); err != nil {
				return err
			}
		}
		if err := r.wire.flush(); err != nil {
			return err
		}
	}
	return nil
}

// gather moves the next outgoing bytes into b and returns them. Like writev, it holds
// conn.reading, and takes zeros in place of the source of an abandoned frame.
func (c *conn) gather(b []byte) []byte {
	c.reading.Lock()
	defer c.reading.Unlock()
	o := &c.out
	if c.abandoned && o.framed {
		o.pad()
	}
	n := min(o.left, uint64(len(b)))
	o.vec.copyTo(b[:n])
	o.count(n)
	o.vec.advance(n)
	o.left -= n
	return b[:n]
}

// decryptAll is readAll for a connection with TLS. Read returns no byte of a record until it has
// authenticated the whole record.
func (c *conn) decryptAll() error {
	for r := c.records; c.in.left > 0; {
		n, err := c.Read(r.in[:min(c.in.left, recordBytes)])
		if err != nil {
			return err
		}
		c.in.scatter(r.in[:n])
	}
	return nil
}

// scatter moves b to its destination. Like readv, it discards b if the grant is revoked.
func (in *incoming) scatter(b []byte) {
	if g := in.lockGrant(); g != nil {
		defer g.landing.RUnlock()
	}
	n := uint64(len(b))
	in.vec.copyFrom(b)
	in.count(n)
	in.vec.advance(n)
	in.left -= n
}

// batchConn is the socket as crypto/tls sees it. Once batching is set, Write only collects
// records, and the connection's writer sends them with one system call. crypto/tls can also
// write during a Read, for example to send an alert. Batching keeps that write from blocking the
// reader when the socket is full.
type batchConn struct {
	net.Conn
	batching bool // constant once the reader and the writer run

	mu      sync.Mutex
	pending []byte
}

var errTooManyRecords = errors.New("the peer requests TLS key updates faster than the replies are sent")

func (b *batchConn) Write(record []byte) (int, error) {
	if !b.batching {
		return b.Conn.Write(record)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.pending)+len(record) > pendingBytesMax {
		return 0, errTooManyRecords
	}
	b.pending = append(b.pending, record...)
	return len(record), nil
}

// flush sends the collected records, blocking while the socket is full.
func (b *batchConn) flush() error {
	b.mu.Lock()
	batch := b.pending
	b.mu.Unlock()
	n, err := b.Conn.Write(batch)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pending = append(b.pending[:0], b.pending[n:]...) // the reader may have added a record
	return err
}
