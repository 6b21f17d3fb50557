package bench

import (
	"fmt"
	"io"
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"kvferry/internal/kernel"
)

// stream is one connection of the raw loop. It calls readv and writev directly, and waits through Go's
// network poller.
type stream struct {
	conn *net.TCPConn
	raw  syscall.RawConn
	iov  []unix.Iovec
}

func newStream(c *net.TCPConn) (*stream, error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, err
	}
	// Prefer cubic, because pacing algorithms lose a third of the throughput on loopback. Go already
	// sets TCP_NODELAY, and the kernel sizes the buffers.
	err = raw.Control(kernel.PreferCubic)
	return &stream{conn: c, raw: raw}, err
}

// list appends the iovecs for one side of a write. It merges adjacent rows.
func (s *stream) list(l *layout, write int, memory []byte, isSource bool) {
	end := uint64(0) // end of the previous row; 0 before the first
	for source, target := range l.rows(write) {
		at := target
		if isSource {
			at = source
		}
		if at == end && end > 0 {
			s.iov[len(s.iov)-1].Len += l.Block
		} else {
			s.iov = append(s.iov, unix.Iovec{Base: &memory[at], Len: l.Block})
		}
		end = at + l.Block
	}
}

// write sends the memory listed in s.iov, and read fills it.
func (s *stream) write() error { return s.move(s.raw.Write, kernel.Writev) }
func (s *stream) read() error  { return s.move(s.raw.Read, kernel.Readv) }

func (s *stream) move(ready func(func(fd uintptr) bool) error, call func(uintptr, []unix.Iovec) (int, unix.Errno)) error {
	rest := s.iov
	var failed error
	err := ready(func(fd uintptr) bool {
		for len(rest) > 0 {
			n, e := call(fd, rest[:min(len(rest), iovecsMax)])
			switch {
			case e == unix.EAGAIN:
				return false
			case e == unix.EINTR:
			case e != 0:
				failed = fmt.Errorf("raw loop: %w", e)
				return true
			case n == 0:
				failed = io.ErrUnexpectedEOF
				return true
			default:
				rest = advance(rest, uint64(n))
			}
		}
		return true
	})
	if err != nil {
		return err
	}
	return failed
}

// advance drops the first n bytes of v.
func advance(v []unix.Iovec, n uint64) []unix.Iovec {
	for len(v) > 0 && n >= v[0].Len {
		n -= v[0].Len
		v = v[1:]
	}
	if n > 0 {
		v[0].Base = (*byte)(unsafe.Add(unsafe.Pointer(v[0].Base), n))
		v[0].Len -= n
	}
	return v
}
