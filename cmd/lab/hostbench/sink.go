package hostbench

import (
	"net"
	"os"

	"golang.org/x/sys/unix"

	"kvferry/engine"
	"kvferry/internal/kernel"
	"kvferry/node/socket"
)

// sinkBytes takes the largest order in one read.
const sinkBytes = 256 << 10

// sink is an engine socket whose far end ignores what it reads. It makes a node pay for encoding and sending its orders.
type sink struct {
	out  *socket.SendQueue
	near net.Conn
	far  *os.File
}

func newSink() (*sink, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|kernel.SockNonblock|kernel.SockCloseOnExec, 0)
	if err != nil {
		return nil, err
	}
	near, far := os.NewFile(uintptr(fds[0]), "node"), os.NewFile(uintptr(fds[1]), "engine")
	defer near.Close()
	conn, err := net.FileConn(near)
	if err != nil {
		_ = far.Close()
		return nil, err
	}
	s := &sink{out: socket.NewSendQueue(conn.(*net.UnixConn)), near: conn, far: far}
	go func() { _ = s.out.Run() }() // fails only once the sink is closed
	return s, nil
}

func (s *sink) put(n engine.Notice) { _ = s.out.Put(socket.Notification(n)) }

// discard reads until the sink is closed.
func (s *sink) discard() {
	buffer := make([]byte, sinkBytes)
	for {
		if _, err := s.far.Read(buffer); err != nil {
			return
		}
	}
}

func (s *sink) close() {
	s.out.Close()
	_ = s.near.Close()
	_ = s.far.Close()
}
