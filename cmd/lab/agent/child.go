package agent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"
)

const (
	// commandQueue bounds the commands that wait to be written to a child. No parent has this
	// many outstanding, so a full queue means that the child is stuck.
	commandQueue = 4096

	// logTailBytes holds about ten log lines, or most of a stack trace.
	logTailBytes = 4 << 10
)

// Process is a running child. Tests substitute a goroutine behind two pipes.
type Process struct {
	PID    int
	Input  io.WriteCloser
	Output io.Reader
	Wait   func() error // called once, after Output has ended
	Signal func(os.Signal) error
}

// Exec starts cmd. If cmd.Stderr is nil, an error from Wait includes the end of the child's log.
func Exec(cmd *exec.Cmd) (Process, error) {
	var log logTail
	if cmd.Stderr == nil {
		cmd.Stderr = &log
	}
	if cmd.SysProcAttr == nil {
		// Ctrl-C must reach only the parent, which then stops its children in order.
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	}
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return Process{}, err
	}
	if err := cmd.Start(); err != nil {
		return Process{}, err
	}
	wait := func() error {
		err := cmd.Wait()
		if err != nil && len(log) > 0 {
			return fmt.Errorf("%w\n%s", err, bytes.TrimSpace(log))
		}
		return err
	}
	return Process{PID: cmd.Process.Pid, Input: in, Output: out, Wait: wait, Signal: cmd.Process.Signal}, nil
}

// logTail keeps the last logTailBytes written to it.
type logTail []byte

func (l *logTail) Write(b []byte) (int, error) {
	all := append(*l, b...)
	*l = all[max(0, len(all)-logTailBytes):]
	return len(b), nil
}

// Reply is a message from a child.
type Reply interface {
	// Failure returns the error that the message reports, or "".
	Failure() string
}

// Child is the parent's handle on a process that reads commands of type C and writes replies
// of type R, both as JSON lines. Its methods are safe for concurrent use.
type Child[C any, R Reply] struct {
	Name    string
	PID     int
	Replies <-chan R // closed after the process has been reaped

	process  Process
	commands chan *C // a nil entry closes the child's input
	reaped   chan struct{}
	exit     error // set before reaped is closed
}

// NewChild takes over a process. The caller must call Close, or read Replies to the end.
func NewChild[C any, R Reply](name string, p Process) *Child[C, R] {
	replies := make(chan R)
	c := &Child[C, R]{Name: name, PID: p.PID, Replies: replies, process: p, commands: make(chan *C, commandQueue), reaped: make(chan struct{})}
	go c.read(replies)
	go c.write()
	return c
}

func (c *Child[C, R]) read(replies chan<- R) {
	defer close(replies)
	defer close(c.reaped)
	failure := ""
	for decoder := json.NewDecoder(c.process.Output); ; {
		var r R
		if err := decoder.Decode(&r); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			if !errors.Is(err, io.ErrUnexpectedEOF) { // otherwise the child died while it wrote
				failure = cmp.Or(failure, "unreadable reply: "+err.Error())
			}
			c.Kill()
			break
		}
		failure = cmp.Or(r.Failure(), failure)
		replies <- r
	}
	c.exit = c.process.Wait()
	if c.exit != nil && failure != "" {
		c.exit = fmt.Errorf("%s: %w", failure, c.exit)
	}
}

func (c *Child[C, R]) write() {
	defer c.process.Input.Close()
	for encoder := json.NewEncoder(c.process.Input); ; {
		select {
		case command := <-c.commands:
			if command == nil || encoder.Encode(command) != nil {
				return // read reports the child's exit
			}
		case <-c.reaped:
			return
		}
	}
}

// Send queues a command without blocking. If the queue is full, Send kills the child.
func (c *Child[C, R]) Send(command C) { c.enqueue(&command) }

func (c *Child[C, R]) enqueue(command *C) {
	select {
	case c.commands <- command:
	default:
		c.Kill()
	}
}

// Next waits for the next reply. It returns an error if the child reports a failure or exits.
func (c *Child[C, R]) Next(ctx context.Context) (r R, err error) {
	select {
	case r, alive := <-c.Replies:
		if !alive {
			return r, c.Death()
		}
		if r.Failure() != "" {
			return r, fmt.Errorf("%s: %s", c.Name, r.Failure())
		}
		return r, nil
	case <-ctx.Done():
		return r, fmt.Errorf("%s: no answer: %w", c.Name, context.Cause(ctx))
	}
}

// Ask sends a command and waits for the next reply.
func (c *Child[C, R]) Ask(ctx context.Context, command C) (R, error) {
	c.Send(command)
	return c.Next(ctx)
}

// Signal sends a signal to the child.
func (c *Child[C, R]) Signal(s os.Signal) error { return c.process.Signal(s) }

// Kill kills the child if it is still running. It does not wait.
func (c *Child[C, R]) Kill() { _ = c.Signal(os.Kill) }

// Death waits until the child has been reaped, and describes its exit as an error.
func (c *Child[C, R]) Death() error {
	<-c.reaped
	return fmt.Errorf("%s died: %w", c.Name, cmp.Or(c.exit, errors.New("it exited unexpectedly")))
}

// Close closes the child's input, discards its remaining replies and reaps it. A child that is
// still running after grace is killed. Close returns an error unless the child exited with code 0.
func (c *Child[C, R]) Close(grace time.Duration) error {
	c.enqueue(nil)
	defer time.AfterFunc(grace, c.Kill).Stop()
	for range c.Replies {
	}
	if c.exit != nil {
		return c.Death()
	}
	return nil
}
