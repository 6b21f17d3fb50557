package socket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"kvferry/internal/servername"
	"kvferry/messages"
	"kvferry/node/socket/api"
)

// connection serves one engine. After its socket closes, it remains until no transfer can access the
// engine's memory.
type connection struct {
	// Set when the connection is accepted.
	server *Server
	conn   *net.UnixConn
	sends  *SendQueue
	ended  chan struct{} // closed when the connection has ended and its engine is detached
	quiet  chan struct{} // closed when no transfer can access the memory

	// Set by greet.
	*Attachment
	name  string // the engine's name in logs and errors
	files []fileID
	calls *callReader

	reached bool        // read has taken a Reach
	parting atomic.Bool // read has taken a Goodbye

	// Guarded by server.mu.
	before   []inherited             // earlier attachments that are not quiet yet
	welcomed bool                    // greeting has run, so Share and release must notify the engine
	notified map[string]func() error // the results of shareLocked, by node
	followBy time.Time               // until when a goodbye is expected, because a rank of the instance has said one

	// Set before ready is closed.
	ready  chan struct{}
	engine Engine // nil if the engine was refused

	mu     sync.Mutex
	open   rooms
	making map[uint64]bool      // the Maps for new outboxes that are not answered
	lent   map[uint64]io.Closer // the descriptors of the engine's outboxes, by their Map
	why    error                // the first reason to end the connection
}

// run serves a connection until it has ended and no transfer can access its engine's memory.
func (c *connection) run(ctx context.Context) {
	defer c.conn.Close()
	reader := NewFrameReader(c.conn, callBytesMax)
	err := c.greet(reader)
	if err == nil {
		if err = c.server.claim(ctx, c); err != nil {
			c.unmap()
		}
	}
	if err != nil {
		c.refuse(err)
		return
	}
	ctx, cancel := context.WithCancelCause(ctx)
	earlier := c.server.earlier(c)
	written := make(chan struct{})
	go func() {
		defer close(written)
		c.write(ctx)
	}()
	why := c.read(reader)
	cancel(why)
	c.stopLending()
	detached := c.detach(why)
	close(c.ended)
	_ = c.sends.Put(refused(why)) // the engine may be gone
	var releasing sync.WaitGroup
	releasing.Go(func() {
		<-detached
		c.unmap()
		c.server.release(c)
	})
	if errors.Is(why, errEngineClosed) { // for any other reason, the engine waits for the end of the connection to attach again
		c.reportRelease(append(earlier, c.quiet), written)
	}
	_ = c.conn.SetWriteDeadline(time.Now().Add(refusalWait))
	c.sends.Close()
	<-written
	_ = c.conn.Close()
	c.server.forget(c)
	releasing.Wait()
}

var errEngineClosed = errors.New("the engine closed its connection, or its process ended")

// reportRelease sends Released once the given attachments are quiet. An engine that has shut down only its sending
// side waits for that. If it has closed both sides, the write of Refused fails, and so written is closed.
func (c *connection) reportRelease(quiet []<-chan struct{}, written <-chan struct{}) {
	for _, q := range quiet {
		select {
		case <-q:
		case <-written:
			return
		case <-c.server.stop.Done():
			return
		}
	}
	_ = c.sends.Put(&api.ToEngine{Body: &api.ToEngine_Released{Released: &api.Released{}}})
}

// greet reads the first message.
func (c *connection) greet(r *FrameReader) error {
	if err := c.limit(time.Now().Add(firstMessageWait)); err != nil {
		return err
	}
	process, err := checkUser(c.conn, c.server.group)
	if err != nil {
		return &RefusedError{[]Reason{{Field: "user", Text: err.Error()}}}
	}
	m := &api.ToNode{}
	files, err := r.Read(m, FilesMax)
	if err != nil {
		return fmt.Errorf("first message: %w", err)
	}
	defer closeFiles(files)
	a := m.GetAttach()
	if a == nil {
		return errors.New("first message: got another kind, want attach")
	}
	if c.Attachment, err = readAttach(a, files); err != nil {
		return err
	}
	c.name = fmt.Sprintf("%s engine %s %s", roleText(c.Role), c.Instance, c.Rank)
	if c.files, err = c.Attachment.files(process); err != nil {
		c.unmap()
		return err
	}
	c.calls, c.making, c.lent = newCallReader(c.Attachment), map[uint64]bool{}, map[uint64]io.Closer{}
	if err = c.limit(time.Time{}); err != nil {
		c.unmap()
	}
	return err
}

// limit sets the read deadline, unless the connection is already ending.
func (c *connection) limit(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.why != nil {
		return c.why
	}
	return c.conn.SetReadDeadline(t)
}

func roleText(r messages.Role) string {
	if r == messages.Role_ROLE_PREFILL {
		return "prefill"
	}
	return "decode"
}

// refuse logs why the engine is refused and sends it the reason.
func (c *connection) refuse(why error) {
	if errors.Is(why, io.EOF) {
		return // the client only checked that a node is listening
	}
	warn := func() { c.server.log.Warn("engine refused", zap.String("engine", c.name), zap.Error(why)) }
	if servername.IsTaken(why) {
		c.server.nameTaken.Do(warn)
	} else {
		warn()
	}
	_ = c.conn.SetWriteDeadline(time.Now().Add(refusalWait))
	_ = WriteFrame(c.conn, refused(why)) // the reason is already logged
}

func refused(why error) *api.ToEngine {
	var r *RefusedError
	if !errors.As(why, &r) {
		r = &RefusedError{[]Reason{{Field: "message", Text: why.Error()}}}
	}
	out := &api.Refused{Features: features}
	for _, reason := range r.Reasons {
		out.Reasons = append(out.Reasons, &api.Reason{
			Field: messages.CutText(reason.Field, textBytesMax), Got: messages.CutText(reason.Got, textBytesMax),
			Want: messages.CutText(reason.Want, textBytesMax), Text: messages.CutText(reason.Text, messages.CauseTextMost),
		})
	}
	return &api.ToEngine{Body: &api.ToEngine_Refused{Refused: out}}
}

// write attaches the engine and then sends its notifications.
func (c *connection) write(ctx context.Context) {
	e, err := c.attach(ctx)
	if err != nil {
		c.refuse(err)
		c.end(err)
		close(c.ready)
		return
	}
	c.engine = e
	err = c.server.welcome(c)
	close(c.ready)
	if err != nil {
		c.refuse(err)
	} else {
		err = c.sends.Run()
		c.awaitGoodbye(ctx, err)
	}
	if err != nil {
		c.end(err)
	}
}

// end starts closing the connection and keeps the first reason. It does not block.
func (c *connection) end(why error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endLocked(why)
}

func (c *connection) endLocked(why error) {
	if c.why != nil {
		return
	}
	c.why = why
	_ = c.conn.SetReadDeadline(time.Unix(1, 0)) // unblocks read
}

// read handles calls until the connection ends, and returns the reason.
func (c *connection) read(r *FrameReader) error {
	for {
		m := &api.ToNode{}
		files, err := r.Read(m, 1)
		if err == nil {
			<-c.ready
			if c.engine != nil {
				err = c.take(m, files)
			}
			closeFiles(files)
		}
		if err == nil {
			continue
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.why != nil { // end interrupted the read
			return c.why
		}
		if errors.Is(err, io.EOF) || errors.Is(err, unix.ECONNRESET) { // a reset means that the engine left messages unread
			err = errEngineClosed
		}
		c.why = err
		return err
	}
}

// detach ends the engine's rooms. The channel is closed when no transfer can access its memory.
func (c *connection) detach(why error) <-chan struct{} {
	detached := make(chan struct{})
	<-c.ready
	if c.engine == nil {
		close(detached)
		return detached
	}
	c.server.log.Info("engine of another process detached", zap.Stringer("engine", c.engine.ID()), zap.String("reason", why.Error()))
	if c.Goodbye && !c.parting.Load() && !errors.Is(why, errStopped) {
		c.engine.End(true, nil)
	}
	c.engine.Detach(why.Error(), sync.OnceFunc(func() { close(detached) }))
	return detached
}
