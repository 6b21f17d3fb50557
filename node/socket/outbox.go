package socket

import (
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
)

// ErrNotReading is returned when the other side has left queueBytesMax bytes unread.
var ErrNotReading = fmt.Errorf("the peer does not read: %d MiB are queued", queueBytesMax>>20)

// Outbox sends frames without blocking its callers. It queues data that the socket cannot accept
// immediately.
type Outbox struct {
	conn *net.UnixConn
	raw  syscall.RawConn
	wake chan struct{} // signals Run that there is work

	mu      sync.Mutex
	running bool // Run has started; until then the handshake writes to conn directly
	queue   []byte
	files   []queuedFile // in the order of their frames
	writing int          // bytes that Run has dequeued but not yet written
	closed  bool
}

// queuedFile is a file that waits to be sent with a frame.
type queuedFile struct {
	at      int // the frame's offset in the queue
	file    *os.File
	written chan struct{} // closed when the kernel has the frame
}

// NewOutbox returns an Outbox for conn. The caller keeps ownership of conn.
func NewOutbox(conn *net.UnixConn) *Outbox {
	raw, err := conn.SyscallConn()
	if err != nil {
		panic(err) // conn is nil
	}
	return &Outbox{conn: conn, raw: raw, wake: make(chan struct{}, 1)}
}

// Put queues a message without blocking. It returns ErrNotReading if the queue is full, and net.ErrClosed
// after Close.
func (o *Outbox) Put(m proto.Message) error {
	_, err := o.put(m, nil)
	return err
}

// PutFile is like Put, but also sends a file and then closes it. The channel is closed once the kernel has
// both, so the peer receives them even if this process dies. It stays open if the connection ends first.
func (o *Outbox) PutFile(m proto.Message, file *os.File) (written <-chan struct{}, err error) {
	if written, err = o.put(m, file); err != nil {
		_ = file.Close()
	}
	return written, err
}

func (o *Outbox) put(m proto.Message, file *os.File) (written <-chan struct{}, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return nil, net.ErrClosed
	}
	before := len(o.queue)
	b, err := appendFrame(o.queue, m)
	if err != nil {
		return nil, err
	}
	if len(b)+o.writing > queueBytesMax {
		o.queue = b[:before]
		return nil, ErrNotReading
	}
	o.queue = b
	if file == nil && before == 0 && o.writing == 0 && o.running && o.sendLocked() {
		return nil, nil // sent without waking Run
	}
	if file != nil {
		f := queuedFile{before, file, make(chan struct{})}
		o.files = append(o.files, f)
		written = f.written
	}
	o.wakeUp()
	return written, nil
}

// sendLocked sends as much as possible without blocking, and reports whether the queue is empty. Run
// handles any error when it retries.
func (o *Outbox) sendLocked() bool {
	sent := 0
	if err := o.raw.Control(func(fd uintptr) {
		sent, _ = unix.SendmsgN(int(fd), o.queue, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL) // 0 on error
	}); err != nil {
		return false
	}
	o.queue = o.queue[:copy(o.queue, o.queue[sent:])]
	return len(o.queue) == 0
}

// Close makes Run return after it has written the queue.
func (o *Outbox) Close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closed = true
	o.wakeUp()
}

func (o *Outbox) wakeUp() {
	select {
	case o.wake <- struct{}{}:
	default:
	}
}

// Run writes until Close, or until the connection fails.
func (o *Outbox) Run() error {
	o.mu.Lock()
	o.running = true
	o.mu.Unlock()
	var spare []byte
	for {
		b, files, closed := o.take(spare)
		if spare = b[:0]; cap(b) > bufferKeptMax {
			spare = nil
		}
		switch {
		case len(b) > 0:
			if err := o.write(b, files); err != nil {
				o.drop()
				return err
			}
		case closed:
			return nil
		default:
			<-o.wake
		}
	}
}

// write writes frames, and closes their files.
func (o *Outbox) write(b []byte, files []queuedFile) (err error) {
	done := 0
	for i, f := range files {
		end := len(b)
		if i+1 < len(files) {
			end = files[i+1].at
		}
		if err == nil {
			err = writeAll(o.conn, b[done:f.at])
		}
		if err == nil {
			err = writeAll(o.conn, b[f.at:end], f.file)
		}
		if err == nil {
			close(f.written)
		}
		_ = f.file.Close()
		done = end
	}
	if err != nil {
		return err
	}
	return writeAll(o.conn, b[done:])
}

// take returns the queue and replaces it with spare.
func (o *Outbox) take(spare []byte) (b []byte, files []queuedFile, closed bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	b, o.queue = o.queue, spare
	files, o.files = o.files, nil
	o.writing = len(b)
	return b, files, o.closed
}

// drop discards the queue and closes the Outbox.
func (o *Outbox) drop() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, f := range o.files {
		_ = f.file.Close()
	}
	o.queue, o.files, o.closed = nil, nil, true
}
