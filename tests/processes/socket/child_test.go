package socket

import (
	"context"
	"encoding/gob"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/node/socket/client"
	"kvferry/transport/rdma"
)

// command asks an engine process to attach, to make a call on its node, or to detach.
type command struct {
	Attach *description
	Call   engine.Call
	Close  bool
}

// description describes an engine. Its process inherits the memory as file descriptor 3.
type description struct {
	Socket   string
	Role     messages.Role
	Instance string
	Layout   *kv.Instance
	Awaited  []string
}

// event is a message from an engine process: a command's result, or a notification from its node.
type event struct {
	Done   bool
	Called bool // a command's call has been sent
	Err    string
	Held   []client.Held
	Node   string
	Notice engine.Notice
	Shared string // the name of a node whose process may copy into the engine's memory
	Ended  bool   // that node's process has exited
	Exited bool   // the engine's process has exited
}

func init() {
	for _, v := range []any{
		engine.Open{}, engine.Chunk{}, engine.Receive{}, engine.Abort{},
		engine.Granted{}, engine.Complete{}, engine.Failed{}, engine.Quiet{}, engine.Pair{},
	} {
		gob.Register(v)
	}
}

// runEngine is the main function of an engine process. It executes commands until its input ends.
func runEngine(in io.Reader, out io.Writer) error {
	var mu sync.Mutex
	events := gob.NewEncoder(out)
	emit := func(e event) {
		mu.Lock()
		defer mu.Unlock()
		_ = events.Encode(e) // the test may be gone
	}
	memory, err := rdma.MapMemory("engine", os.NewFile(3, "memory"))
	if err != nil {
		return err
	}
	var c *client.Client
	for commands := gob.NewDecoder(in); ; {
		var o command
		if err := commands.Decode(&o); err != nil {
			return err
		}
		switch {
		case o.Attach != nil:
			var e event
			if c, e = attach(o.Attach, memory, emit); e.Err == "" {
				e.Held, e.Node = c.Held, c.Node
			}
			e.Done = true
			emit(e)
		case o.Close:
			emit(event{Done: true, Err: text(c.Close())})
		default:
			_ = c.Send(o.Call) // a test notices a closed connection by the missing notifications
			emit(event{Called: true})
		}
	}
}

func attach(d *description, memory *rdma.Memory, emit func(event)) (*client.Client, event) {
	ctx, cancel := context.WithTimeout(context.Background(), patience/2)
	defer cancel()
	for {
		c, err := client.Dial(ctx, d.Socket, client.Attach{
			Attachment: socket.Attachment{
				Software: "test", Role: d.Role, Instance: d.Instance, Layout: d.Layout, Memory: []*rdma.Memory{memory},
				Addresses: []string{d.Instance + ":8000"}, ValueBytes: 8, Hashes: true, Awaited: d.Awaited,
			},
			Tell: func(w engine.Notice) { emit(event{Notice: w}) },
			Shared: func(node string, process *os.File) {
				emit(event{Shared: node})
				go func() {
					awaitEnd(process)
					emit(event{Shared: node, Ended: true})
				}()
			},
		})
		var refused *socket.RefusedError
		if err == nil || errors.As(err, &refused) || ctx.Err() != nil {
			return c, event{Err: text(err)}
		}
		time.Sleep(20 * time.Millisecond) // the node is still starting
	}
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
