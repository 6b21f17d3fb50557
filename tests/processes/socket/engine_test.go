package socket

import (
	"encoding/gob"
	"os"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/tests/support/freeze"
	"kvferry/transport/rdma"
)

// awaitEnd waits until the process of a pidfd has ended, and closes it.
func awaitEnd(pidfd *os.File) {
	defer pidfd.Close()
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd.Fd()), Events: unix.POLLIN}}, -1)
		if n == 1 || err != unix.EINTR {
			return
		}
	}
}

// engineProcess is a running engine, with the test's own mapping of its memory.
type engineProcess struct {
	*process
	description
	memory   *rdma.Memory
	commands *gob.Encoder
	*observed
	next *engine.Handle
}

// startEngine starts an engine and attaches it to a node.
func startEngine(t *testing.T, n *nodeProcess, role messages.Role, instance string) *engineProcess {
	t.Helper()
	layout := layoutOf(t)
	memory, err := rdma.NewMemory(instance, layout.Engines[0].RegionBytes[0])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { memory.Close() })
	e := &engineProcess{description: description{Socket: n.Socket, Role: role, Instance: instance, Layout: layout}, memory: memory, next: new(engine.Handle)}
	return e.restart(t)
}

// restart starts a new process for the engine, with the same memory.
func (e *engineProcess) restart(t *testing.T) *engineProcess {
	t.Helper()
	n := *e
	n.process = start(t, "engine", e.Instance, e.memory.File())
	n.commands, n.observed = gob.NewEncoder(n.in), newObserved()
	go func() {
		for d := gob.NewDecoder(n.out); ; {
			var ev event
			if d.Decode(&ev) != nil {
				ev = event{Exited: true}
			}
			n.record(ev)
			if ev.Exited {
				return
			}
		}
	}()
	n.attach()
	return &n
}

func (e *engineProcess) do(o command) {
	e.t.Helper()
	if err := e.commands.Encode(o); err != nil {
		e.t.Fatalf("%s: %v", e.name, err)
	}
}

// execute sends an attach or close command and waits for its result.
func (e *engineProcess) execute(o command, what string) event {
	e.t.Helper()
	e.mu.Lock()
	n := len(e.done)
	e.mu.Unlock()
	e.do(o)
	var ev event
	e.await(what, func(k *observed) bool {
		if len(k.done) == n {
			return false
		}
		ev = k.done[n]
		return true
	})
	if ev.Err != "" {
		e.t.Fatalf("%s: %s: %s", e.name, what, ev.Err)
	}
	return ev
}

// attach attaches the engine. The result lists the rooms of earlier attachments that are not yet quiet.
func (e *engineProcess) attach() event {
	e.t.Helper()
	return e.execute(command{Attach: &e.description}, "attachment")
}

// cut closes the engine's connection and leaves its process running.
func (e *engineProcess) cut() {
	e.t.Helper()
	e.execute(command{Close: true}, "end of the attachment")
	e.forget()
}

// call makes the engine send a call to its node.
func (e *engineProcess) call(c engine.Call) {
	e.t.Helper()
	e.mu.Lock()
	n := e.calls
	e.mu.Unlock()
	e.do(command{Call: c})
	e.await("answer", func(k *observed) bool { return k.calls > n })
}

// handle returns a handle that the engine has not used, in any of its processes.
func (e *engineProcess) handle() engine.Handle {
	*e.next++
	return *e.next
}

// paired waits until the engine is paired with the other instance.
func (e *engineProcess) paired(other string) {
	e.t.Helper()
	e.await("pair with "+other, func(k *observed) bool { return k.pairs[other] })
}

// ended waits for the end of a room: complete, or failed and then quiet.
func (e *engineProcess) ended(h engine.Handle) roomState {
	e.t.Helper()
	var r roomState
	e.await("end of a room", func(k *observed) bool {
		r = *k.room(h)
		return r.complete || r.quiet
	})
	if r.complete && r.failed || r.quiet && !r.failed {
		e.t.Errorf("%s: a room ended in an inconsistent state: %+v", e.name, r)
	}
	return r
}

func (e *engineProcess) stop()         { e.t.Helper(); freeze.Process(e.t, e.cmd.Process.Pid) }
func (e *engineProcess) resume()       { e.t.Helper(); e.signal(syscall.SIGCONT) }
func (e *engineProcess) pages() uint32 { return e.Layout.Engines[0].Shards[0].Layers[0].Pages }

const (
	pageTokens = 4
	rowBytes   = 16 << 10
	poolPages  = 64
)

// layoutOf returns a cache with large rows, so that a room takes some milliseconds.
func layoutOf(t *testing.T) *kv.Instance {
	t.Helper()
	d := kv.Deployment{
		Model: kv.Model{ID: "m", Components: []kv.Component{
			{Name: "k", Kind: kv.Paged, Layers: []int{0, 1}, Heads: 1, HeadBytes: rowBytes, DType: kv.BF16},
			{Name: "v", Kind: kv.Paged, Layers: []int{0, 1}, Heads: 1, HeadBytes: rowBytes, DType: kv.BF16},
		}},
		DP: 1, PP: 1, CP: 1, TP: 1, PageTokens: pageTokens, Layout: kv.NHD,
	}
	layout, reasons := d.Instance(poolPages)
	if len(reasons) > 0 {
		t.Fatal(reasons)
	}
	return layout
}
