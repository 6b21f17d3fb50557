package engines

import (
	"context"
	"encoding/gob"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"kvferry/internal/engine"
	"kvferry/internal/socket"
	"kvferry/internal/socket/client"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// order is what an engine's process is told: to attach, to say something, or to end its
// attachment.
type order struct {
	Attach *description
	Say    engine.Call
	Close  bool
}

// description is an engine; its memory is the first of the process's further files.
type description struct {
	Socket   string
	Role     messages.Role
	Instance string
	Layout   *kv.Instance
	Awaited  []string
}

// event is what an engine's process says: that an order to attach or to end is carried out, or
// what its node told it.
type event struct {
	Done   bool
	Said   bool // what an order says is on its way
	Err    string
	Held   []client.Held
	Node   string
	Word   engine.Word
	Shared string // the name of a node whose process may copy
	Ended  bool   // that process has ended
	Over   bool   // the engine's process has
}

func init() {
	for _, v := range []any{
		engine.Open{}, engine.Chunk{}, engine.Receive{}, engine.Abort{},
		engine.Granted{}, engine.Complete{}, engine.Failed{}, engine.Quiet{}, engine.Pair{},
	} {
		gob.Register(v)
	}
}

// runEngine is an engine's process. It does what it is told.
func runEngine(in io.Reader, out io.Writer) error {
	var mu sync.Mutex
	events := gob.NewEncoder(out)
	tell := func(e event) {
		mu.Lock()
		defer mu.Unlock()
		_ = events.Encode(e) // the test may be gone
	}
	memory, err := rdma.MapMemory("engine", os.NewFile(3, "memory"))
	if err != nil {
		return err
	}
	var c *client.Client
	for orders := gob.NewDecoder(in); ; {
		var o order
		if err := orders.Decode(&o); err != nil {
			return err
		}
		switch {
		case o.Attach != nil:
			var e event
			if c, e = attach(o.Attach, memory, tell); e.Err == "" {
				e.Held, e.Node = c.Held, c.Node
			}
			e.Done = true
			tell(e)
		case o.Close:
			tell(event{Done: true, Err: text(c.Close())})
		default:
			_ = c.Say(o.Say) // an ended connection is noticed by its end
			tell(event{Said: true})
		}
	}
}

func attach(d *description, memory *rdma.Memory, tell func(event)) (*client.Client, event) {
	ctx, cancel := context.WithTimeout(context.Background(), patience/2)
	defer cancel()
	for {
		c, err := client.Dial(ctx, d.Socket, client.Attach{
			Attachment: socket.Attachment{
				Software: "test", Role: d.Role, Instance: d.Instance, Layout: d.Layout, Memory: []*rdma.Memory{memory},
				Addresses: []string{d.Instance + ":8000"}, ValueBytes: 8, Hashes: true, Awaited: d.Awaited,
			},
			Tell: func(w engine.Word) { tell(event{Word: w}) },
			Shared: func(node string, process *os.File) {
				tell(event{Shared: node})
				go func() {
					awaitEnd(process)
					tell(event{Shared: node, Ended: true})
				}()
			},
		})
		var refused *socket.RefusedError
		if err == nil || errors.As(err, &refused) || ctx.Err() != nil {
			return c, event{Err: text(err)}
		}
		time.Sleep(20 * time.Millisecond) // its node starts
	}
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
