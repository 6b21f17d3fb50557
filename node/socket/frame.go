package socket

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
)

// headBytes is the size of a frame's little-endian length prefix.
const headBytes = 4

// FrameReader reads frames and the files sent with them. It is not safe for concurrent use.
type FrameReader struct {
	conn   *net.UnixConn
	most   uint32 // maximum message size in bytes
	buffer []byte
	rights []byte // buffer for the descriptors of one recvmsg call
}

// NewFrameReader returns a reader that rejects messages larger than most bytes. The caller keeps ownership
// of conn.
func NewFrameReader(conn *net.UnixConn, most uint32) *FrameReader {
	return &FrameReader{conn: conn, most: most, rights: make([]byte, unix.CmsgSpace(4*filesPerMessage))}
}

// Read reads the next frame into m and returns its files, which the caller must close. More than filesMax
// files are an error. It returns io.EOF if the connection ends between frames, and io.ErrUnexpectedEOF
// within one. The reader is unusable after an error.
func (r *FrameReader) Read(m proto.Message, filesMax int) (files []*os.File, err error) {
	defer func() {
		if err != nil {
			closeFiles(files)
			files = nil
		}
	}()
	var head [headBytes]byte
	if err = r.fill(head[:], &files, filesMax); err != nil {
		return
	}
	n := binary.LittleEndian.Uint32(head[:])
	if n > r.most {
		err = fmt.Errorf("a message of %d bytes, want at most %d", n, r.most)
		return
	}
	if cap(r.buffer) < int(n) || cap(r.buffer) > bufferKeptMax {
		r.buffer = make([]byte, n)
	}
	b := r.buffer[:n]
	if err = r.fill(b, &files, filesMax); err != nil {
		if err == io.EOF {
			err = io.ErrUnexpectedEOF
		}
		return
	}
	err = parse(b, m)
	return
}

// fill reads exactly len(b) bytes. The kernel never delivers descriptors ahead of the bytes they were sent
// with, so all received files belong to this frame.
func (r *FrameReader) fill(b []byte, files *[]*os.File, filesMax int) error {
	for done := 0; done < len(b); {
		n, rights, flags, _, err := r.conn.ReadMsgUnix(b[done:], r.rights)
		more, rightsErr := filesOf(r.rights[:rights])
		*files = append(*files, more...)
		switch {
		case errors.Is(err, io.EOF) && done == 0:
			return io.EOF
		case errors.Is(err, io.EOF):
			return io.ErrUnexpectedEOF
		case err != nil:
			return err
		case rightsErr != nil:
			return fmt.Errorf("control message: %w", rightsErr)
		case flags&unix.MSG_CTRUNC != 0:
			return fmt.Errorf("the kernel could not pass all descriptors: this process has too many files open: %w", unix.EMFILE)
		case len(*files) > filesMax:
			return fmt.Errorf("a message with %d descriptors or more, want at most %d", len(*files), filesMax)
		}
		done += n
	}
	return nil
}

// filesOf extracts the files from control messages. It returns them even on error.
func filesOf(b []byte) (files []*os.File, err error) {
	if len(b) == 0 {
		return nil, nil
	}
	controls, err := unix.ParseSocketControlMessage(b)
	for i := range controls {
		if controls[i].Header.Level != unix.SOL_SOCKET || controls[i].Header.Type != unix.SCM_RIGHTS {
			continue
		}
		fds, e := unix.ParseUnixRights(&controls[i])
		for _, fd := range fds {
			files = append(files, os.NewFile(uintptr(fd), "received"))
		}
		err = errors.Join(err, e)
	}
	return files, err
}

func closeFiles(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// appendFrame appends a message as a frame.
func appendFrame(b []byte, m proto.Message) ([]byte, error) {
	at := len(b)
	b, err := proto.MarshalOptions{}.MarshalAppend(append(b, make([]byte, headBytes)...), m)
	if err != nil {
		return b[:at], err
	}
	binary.LittleEndian.PutUint32(b[at:], uint32(len(b)-at-headBytes))
	return b, nil
}

// WriteFrame writes one frame with its files, and blocks until the kernel has accepted it. The caller keeps
// ownership of the files.
func WriteFrame(conn *net.UnixConn, m proto.Message, files ...*os.File) error {
	b, err := appendFrame(nil, m)
	if err != nil {
		return err
	}
	return writeAll(conn, b, files...)
}

// writeAll writes b and sends the files in groups of up to filesPerMessage. Each group but the last goes
// with one byte of b. The last group goes with the rest of b.
func writeAll(conn *net.UnixConn, b []byte, files ...*os.File) error {
	for len(files) > 0 {
		some := files[:min(len(files), filesPerMessage)]
		files = files[len(some):]
		n := 1
		if len(files) == 0 {
			n = len(b)
		}
		if n > len(b) || len(b) == 0 {
			return fmt.Errorf("the message is too short to carry its last %d files", len(files)+len(some))
		}
		fds := make([]int, len(some))
		for i, f := range some {
			if err := control(f, func(fd int) error { fds[i] = fd; return nil }); err != nil {
				return err
			}
		}
		n, err := retrySend(func() (int, error) {
			n, _, err := conn.WriteMsgUnix(b[:n], unix.UnixRights(fds...), nil)
			return n, err
		})
		runtime.KeepAlive(some) // the garbage collector must not close the files during the send
		if err != nil {
			return err
		}
		b = b[n:]
	}
	if len(b) == 0 { // even an empty write fails if the peer is gone
		return nil
	}
	_, err := conn.Write(b)
	return err
}

// retrySend repeats a send while this user has too many descriptors in flight. Their receivers normally
// read them within milliseconds.
func retrySend(send func() (int, error)) (n int, err error) {
	for tries := 0; ; tries++ {
		if n, err = send(); !errors.Is(err, unix.ETOOMANYREFS) || tries == refsTries {
			return n, err
		}
		time.Sleep(refsPause)
	}
}

// control calls do with a file's descriptor. File.Fd would put all duplicates of it into blocking mode.
func control(f *os.File, do func(fd int) error) error {
	raw, err := f.SyscallConn()
	if err != nil {
		return err
	}
	e := raw.Control(func(fd uintptr) { err = do(int(fd)) })
	return errors.Join(e, err)
}

// duplicate returns a file with a duplicate of f's descriptor.
func duplicate(f *os.File) (*os.File, error) {
	var own *os.File
	err := control(f, func(fd int) error {
		n, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err == nil {
			own = os.NewFile(uintptr(n), f.Name())
		}
		return err
	})
	return own, err
}
