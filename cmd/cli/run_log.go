package cli

import (
	"bufio"
	"bytes"
	"cmp"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/buffer"
	"go.uber.org/zap/zapcore"

	"kvferry/actors/observe"
	"kvferry/cmd/cli/settings"
	"kvferry/internal/printable"
)

const (
	// logDelay is how long a line may stay in the buffer: too short for a reader to notice.
	logDelay = 100 * time.Millisecond

	// logBufferBytes holds the lines of one logDelay at 1,000 rooms per second.
	logBufferBytes = 64 << 10

	// logWait is how long a caller waits for a log that blocks, such as a full pipe. A waiting actor sends
	// nothing, so logWait is shorter than the time after which a peer marks a silent link as suspect.
	logWait = 500 * time.Millisecond

	// logWritesMost is how many writes of up to logBufferBytes may wait for a blocked log.
	logWritesMost = 256
)

// logCore writes a node's log. It buffers the frequent lines, which are those of complete rooms and of
// level debug. Any other line flushes the buffer, so a crash does not lose it.
type logCore struct {
	zapcore.Core
	level  zap.AtomicLevel
	rooms  *atomic.Bool
	output *logOutput
}

func newLogCore(w io.Writer, s settings.Log) *logCore {
	config := zap.NewProductionEncoderConfig()
	config.EncodeTime = newTimeEncoder()
	encoder := escaping{zapcore.NewConsoleEncoder(config), true}
	if s.JSON {
		encoder = escaping{zapcore.NewJSONEncoder(config), false}
	}
	c := &logCore{level: zap.NewAtomicLevel(), rooms: new(atomic.Bool), output: &logOutput{out: w}}
	c.Core = zapcore.NewCore(encoder, newLogBuffer(c.output), c.level)
	c.reload(s)
	return c
}

// reload applies the settings that can change at run time, also to derived loggers.
func (c *logCore) reload(s settings.Log) {
	c.level.SetLevel(s.Level)
	c.rooms.Store(s.Rooms)
}

// LostLines returns how many lines a blocked log has dropped. The node exports it as a metric.
func (c *logCore) LostLines() uint64 { return c.output.lost.Load() }

func (c *logCore) With(fields []zap.Field) zapcore.Core {
	return &logCore{c.Core.With(fields), c.level, c.rooms, c.output}
}

func (c *logCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(entry.Level) && (entry.Message != observe.RoomComplete || c.rooms.Load()) {
		return checked.AddCore(entry, c)
	}
	return checked
}

func (c *logCore) Write(entry zapcore.Entry, fields []zap.Field) error {
	if lines := c.output.takeDropped(); lines > 0 {
		// Calling c.Core.Write directly skips the level check, so the warning appears even if log-level is error.
		warning := zapcore.Entry{Level: zap.WarnLevel, Time: entry.Time, Message: "the log was blocked, and lines were dropped"}
		_ = c.Core.Write(warning, []zap.Field{zap.Int64("lines", lines)}) // the caller needs only the error of its own entry
	}
	if !c.rooms.Load() {
		fields = observe.Brief(entry.Message, fields)
	}
	err := c.Core.Write(entry, fields)
	if entry.Level == zap.DebugLevel || entry.Message == observe.RoomComplete {
		return err
	}
	return cmp.Or(err, c.Sync())
}

// escaping is an encoder that keeps the text of peers and clients from forging a line or controlling a terminal.
type escaping struct {
	zapcore.Encoder
	rawMessage bool // the encoder writes only the fields as JSON
}

func (e escaping) Clone() zapcore.Encoder { return escaping{e.Encoder.Clone(), e.rawMessage} }

func (e escaping) EncodeEntry(entry zapcore.Entry, fields []zap.Field) (*buffer.Buffer, error) {
	if e.rawMessage {
		entry.Message = printable.Text(entry.Message)
	}
	line, err := e.Encoder.EncodeEntry(entry, fields)
	if err == nil {
		safe := printable.JSON(line.Bytes())
		line.Reset()
		line.AppendBytes(safe)
	}
	return line, err
}

// logBuffer delays lines by at most logDelay. Unlike zapcore.BufferedWriteSyncer, it runs no timer while
// it is empty, and it recovers from a failed write.
type logBuffer struct {
	mu        sync.Mutex
	out       io.Writer
	lines     *bufio.Writer
	scheduled bool
}

func newLogBuffer(out io.Writer) *logBuffer {
	return &logBuffer{out: out, lines: bufio.NewWriterSize(out, logBufferBytes)}
}

func (b *logBuffer) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(line) > b.lines.Available() { // keep lines whole: an engine may write to the same file
		_ = b.flush() // an error could only be reported to the log that has just failed
	}
	if !b.scheduled {
		b.scheduled = true
		time.AfterFunc(logDelay, b.onTimer)
	}
	return b.lines.Write(line)
}

func (b *logBuffer) onTimer() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.scheduled = false
	_ = b.flush()
}

func (b *logBuffer) Sync() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.flush()
}

func (b *logBuffer) flush() error {
	defer b.lines.Reset(b.out) // clears an error, such as that of a full disk
	return b.lines.Flush()
}

// logOutput keeps a blocked log from stopping the node. Calls of Write must not overlap.
type logOutput struct {
	out     io.Writer
	last    chan error    // receives the result of the latest write, and is then closed
	pending atomic.Int64  // writes
	dropped atomic.Int64  // lines, since the last warning
	lost    atomic.Uint64 // lines, in all
}

// Write waits at most logWait. If an earlier write has not finished, Write queues the lines and returns at
// once. It drops them if the queue is full.
func (o *logOutput) Write(lines []byte) (int, error) {
	if o.pending.Load() == logWritesMost {
		n := bytes.Count(lines, []byte("\n"))
		o.dropped.Add(int64(n))
		o.lost.Add(uint64(n))
		return len(lines), nil
	}
	queued, previous, done := o.pending.Add(1) > 1, o.last, make(chan error, 1)
	o.last, lines = done, bytes.Clone(lines)
	go func() {
		defer close(done)
		if queued {
			<-previous
		}
		_, err := o.out.Write(lines)
		o.pending.Add(-1)
		done <- err
	}()
	var err error
	if !queued {
		select {
		case err = <-done:
		case <-time.After(logWait):
		}
	}
	return len(lines), err
}

// takeDropped returns and resets the count of dropped lines, once the log has caught up.
func (o *logOutput) takeDropped() int64 {
	if o.pending.Load() > 0 {
		return 0
	}
	return o.dropped.Swap(0)
}

// newTimeEncoder returns an equivalent of zapcore.ISO8601TimeEncoder for local time that formats each
// second only once.
func newTimeEncoder() zapcore.TimeEncoder {
	type second struct {
		unix        int64
		clock, zone string
	}
	var last atomic.Pointer[second]
	return func(t time.Time, to zapcore.PrimitiveArrayEncoder) {
		s := last.Load()
		if s == nil || s.unix != t.Unix() {
			s = &second{t.Unix(), t.Local().Format("2006-01-02T15:04:05."), t.Local().Format("Z0700")}
			last.Store(s)
		}
		ms := t.Nanosecond() / 1e6
		to.AppendString(s.clock + string([]byte{byte('0' + ms/100), byte('0' + ms/10%10), byte('0' + ms%10)}) + s.zone)
	}
}
