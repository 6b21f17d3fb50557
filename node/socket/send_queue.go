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

// SendQueue sends frames without blocking its callers. It queues data that the socket cannot accept
// immediately.
type SendQueue struct {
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

// NewSendQueue returns a SendQueue for conn. The caller keeps ownership of conn.
func NewSendQueue(conn *net.UnixConn) *SendQueue {
	raw, err := conn.SyscallConn()
	if err != nil {
		panic(err) // conn is nil
	}
	return &SendQueue{conn: conn, raw: raw, wake: make(chan struct{}, 1)}
}

// Put queues a message without blocking. It returns ErrNotReading if the queue is full, and net.ErrClosed
// after Close.
func (q *SendQueue) Put(m proto.Message) error {
	_, err := q.put(m, nil)
	return err
}

// PutFile is like Put, but also sends a file and then closes it. The channel is closed once the kernel has
// both, so the peer receives them even if this process dies. It stays open if the connection ends first.
func (q *SendQueue) PutFile(m proto.Message, file *os.File) (written <-chan struct{}, err error) {
	if written, err = q.put(m, file); err != nil {
		_ = file.Close()
	}
	return written, err
}

func (q *SendQueue) put(m proto.Message, file *os.File) (written <-chan struct{}, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return nil, net.ErrClosed
	}
	before := len(q.queue)
	b, err := appendFrame(q.queue, m)
	if err != nil {
		return nil, err
	}
	if len(b)+q.writing > queueBytesMax {
		q.queue = b[:before]
		return nil, ErrNotReading
	}
	q.queue = b
	if file == nil && before == 0 && q.writing == 0 && q.running && q.sendLocked() {
		return nil, nil // sent without waking Run
	}
	if file != nil {
		f := queuedFile{before, file, make(chan struct{})}
		q.files = append(q.files, f)
		written = f.written
	}
	q.wakeUp()
	return written, nil
}

// sendLocked sends as much as possible without blocking, and reports whether the queue is empty. Run
// handles any error when it retries.
func (q *SendQueue) sendLocked() bool {
	sent := 0
	if err := q.raw.Control(func(fd uintptr) {
		sent, _ = unix.SendmsgN(int(fd), q.queue, nil, nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL) // 0 on error
	}); err != nil {
		return false
	}
	q.queue = q.queue[:copy(q.queue, q.queue[sent:])]
	return len(q.queue) == 0
}

// Close makes Run return after it has written the queue.
func (q *SendQueue) Close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.wakeUp()
}

func (q *SendQueue) wakeUp() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// Run writes until Close, or until the connection fails.
func (q *SendQueue) Run() error {
	q.mu.Lock()
	q.running = true
	q.mu.Unlock()
	var spare []byte
	for {
		b, files, closed := q.take(spare)
		if spare = b[:0]; cap(b) > bufferKeptMax {
			spare = nil
		}
		switch {
		case len(b) > 0:
			if err := q.write(b, files); err != nil {
				q.drop()
				return err
			}
		case closed:
			return nil
		default:
			<-q.wake
		}
	}
}

// write writes frames, and closes their files.
func (q *SendQueue) write(b []byte, files []queuedFile) (err error) {
	done := 0
	for i, f := range files {
		end := len(b)
		if i+1 < len(files) {
			end = files[i+1].at
		}
		if err == nil {
			err = writeAll(q.conn, b[done:f.at])
		}
		if err == nil {
			err = writeAll(q.conn, b[f.at:end], f.file)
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
	return writeAll(q.conn, b[done:])
}

// take returns the queue and replaces it with spare.
func (q *SendQueue) take(spare []byte) (b []byte, files []queuedFile, closed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	b, q.queue = q.queue, spare
	files, q.files = q.files, nil
	q.writing = len(b)
	return b, files, q.closed
}

// drop discards the queue and closes the SendQueue.
func (q *SendQueue) drop() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, f := range q.files {
		_ = f.file.Close()
	}
	q.queue, q.files, q.closed = nil, nil, true
}
