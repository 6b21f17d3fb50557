package bench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

const (
	// numberBytes is the size of a write number, which is also the size of an ack.
	numberBytes = 8

	// headBytes is the size of a frame header: the write number, padded to a cache line. Without the
	// padding the loop is 5 to 10 % slower.
	headBytes = 64
)

// loop is the sender of the raw loop: the minimum work needed to move rows over TCP. Both sides know
// the layout, so a frame holds only a write number and the rows. The receiver acknowledges with that
// number and verifies nothing.
type loop struct {
	layout  *layout
	memory  []byte
	streams []*stream
	next    atomic.Int64 // number of writes started so far
}

// loop connects a raw loop for a layout. sender.close closes it.
func (s *sender) loop(ctx context.Context, l *layout) (*subject, error) {
	a, err := s.peer.ask(request{Do: doLoop, Connections: s.config.Connections, Spec: l.Spec})
	if err != nil {
		return nil, err
	}
	p := &loop{layout: l, memory: s.source.view}
	s.loops = append(s.loops, p)
	for range s.config.Connections {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", a.Address)
		if err != nil {
			return nil, fmt.Errorf("raw loop: %w", err)
		}
		stream, err := newStream(c.(*net.TCPConn))
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
		p.streams = append(p.streams, stream)
	}
	run := func(ctx context.Context, d time.Duration, least int) (Rate, error) {
		defer context.AfterFunc(ctx, p.close)()
		return s.timed(func() (uint64, error) { return p.move(d, least) })
	}
	return &subject{name: "raw loop", run: run, pass: l.writes}, nil
}

func (p *loop) close() {
	for _, s := range p.streams {
		_ = s.conn.Close()
	}
}

// move sends frames over all connections in parallel, and returns the bytes sent.
func (p *loop) move(d time.Duration, least int) (uint64, error) {
	start, first := time.Now(), p.next.Load()
	more := func() (write int, ok bool) {
		if p.next.Load()-first >= int64(least) && time.Since(start) >= d {
			return 0, false
		}
		return int((p.next.Add(1) - 1) % int64(p.layout.writes)), true
	}
	var g errgroup.Group
	for _, s := range p.streams {
		g.Go(func() error { return s.send(p.layout, p.memory, more) })
	}
	err := g.Wait()
	return uint64(p.next.Load()-first) * p.layout.writeBytes(), err
}

// send sends frames until more() returns false. At most loopWindow frames are unacknowledged at a time.
func (s *stream) send(l *layout, memory []byte, more func() (int, bool)) error {
	var head [headBytes]byte
	var answer [numberBytes]byte
	waiting := 0
	await := func() error {
		waiting--
		_, err := io.ReadFull(s.conn, answer[:])
		return err
	}
	for write, ok := more(); ok; write, ok = more() {
		if waiting == loopWindow {
			if err := await(); err != nil {
				return err
			}
		}
		binary.LittleEndian.PutUint64(head[:], uint64(write))
		s.iov = append(s.iov[:0], unix.Iovec{Base: &head[0], Len: headBytes})
		s.list(l, write, memory, true)
		if err := s.write(); err != nil {
			return err
		}
		waiting++
	}
	for waiting > 0 {
		if err := await(); err != nil {
			return err
		}
	}
	return nil
}

// serveLoop accepts the raw loop's connections, and receives on them until all are closed.
func serveLoop(listener *net.TCPListener, connections int, l *layout, memory []byte) {
	var serving sync.WaitGroup
	defer serving.Wait()
	for range connections {
		c, err := listener.AcceptTCP()
		if err != nil {
			return // the listener is closed
		}
		serving.Go(func() {
			defer c.Close()
			if s, err := newStream(c); err == nil {
				_ = s.receive(l, memory) // the sender reports a broken connection
			}
		})
	}
}

func (s *stream) receive(l *layout, memory []byte) error {
	var head [headBytes]byte
	for {
		if _, err := io.ReadFull(s.conn, head[:]); err != nil {
			return err
		}
		write := binary.LittleEndian.Uint64(head[:])
		if write >= uint64(l.writes) {
			return fmt.Errorf("raw loop: write %d, want below %d", write, l.writes)
		}
		s.iov = s.iov[:0]
		s.list(l, int(write), memory, false)
		if err := s.read(); err != nil {
			return err
		}
		if _, err := s.conn.Write(head[:numberBytes]); err != nil {
			return err
		}
	}
}
