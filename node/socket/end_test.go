package socket_test

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap/zaptest"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/node/socket"
	"kvferry/node/socket/api"
)

// A malformed call with a valid handle fails only its own room.
func TestAMalformedCallFailsItsRoomAlone(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	c, notifications := dial(t, path, decodeEngine(t))
	e := take(t, h.engines, "engine")
	good := engine.Receive{
		Handle: 1, Room: 5, Prefill: engine.Prefill{DP: -1}, Length: 40, Hash: "h", Limit: time.Minute,
		Pages: []kv.PoolTable{pages(0, 0, 1, 2, 3)},
	}
	for _, x := range []struct {
		want   string
		drops  bool // prefill is notified, since it may be waiting
		change func(*engine.Receive)
	}{
		{"room is 0", false, func(r *engine.Receive) { r.Room = 0 }},
		{"hash is 65 bytes", true, func(r *engine.Receive) { r.Hash = strings.Repeat("x", 65) }},
		{"limit is 0s", true, func(r *engine.Receive) { r.Limit = 0 }},
		{"limit is 24h0m0.001s", true, func(r *engine.Receive) { r.Limit = 24*time.Hour + time.Millisecond }},
		{"page 32 is out of range", true, func(r *engine.Receive) { r.Pages = []kv.PoolTable{pages(0, 0, 32)} }},
		{"no such component", true, func(r *engine.Receive) { r.Pages = []kv.PoolTable{pages(7, 0, 1)} }},
		{"window 0 are listed twice", true, func(r *engine.Receive) { r.Pages = []kv.PoolTable{pages(0, 0, 1), pages(0, 16, 2)} }},
	} {
		bad := good
		x.change(&bad)
		bad.Handle = 2
		if err := c.Send(bad); err != nil {
			t.Fatal(err)
		}
		f, ok := take(t, notifications, "failure").(engine.Failed)
		if !ok || f.Handle != 2 || !strings.Contains(f.Cause.GetText(), x.want) {
			t.Errorf("got %+v, want a failure with %q", f, x.want)
		}
		if got := take(t, notifications, "quiet"); got != (engine.Quiet{Handle: 2}) {
			t.Errorf("got %+v", got)
		}
		if !x.drops {
			continue
		}
		if a, ok := take(t, e.calls, "abort").(engine.Abort); !ok || a.Handle != 2 || a.Room != 5 || !strings.Contains(a.Reason, x.want) {
			t.Errorf("the node got %+v, want an abort that notifies prefill", a)
		}
	}
	if err := c.Send(good); err != nil {
		t.Fatal(err)
	}
	take(t, e.calls, "call")
	if len(e.calls) > 0 {
		t.Errorf("the node got %+v", <-e.calls)
	}
	c.Close()
	take(t, e.detached, "end of the engine")
	e.quiet()
	closeServer(t, s)
}

// A malformed chunk of an open room becomes an abort, because only the engine's actor can end an open room.
func TestAMalformedChunkAbortsItsRoom(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	c, _ := dial(t, path, prefillEngine(t))
	e := take(t, h.engines, "engine")
	for _, call := range []engine.Call{
		engine.Chunk{Handle: 9, Tokens: 40}, // the room has ended, so the call is dropped
		engine.Open{Handle: 1, Room: 5, Length: 40, Hash: "h", Limit: time.Minute},
		engine.Chunk{Handle: 1, Tokens: 40, Pages: []kv.PoolTable{pages(0, 0, 99)}},
	} {
		if err := c.Send(call); err != nil {
			t.Fatal(err)
		}
	}
	take(t, e.calls, "open")
	if a, ok := take(t, e.calls, "abort").(engine.Abort); !ok || a.Handle != 1 || !strings.Contains(a.Reason, "page 99 is out of range") {
		t.Errorf("got %+v", a)
	}
	c.Close()
	take(t, e.detached, "end of the engine")
	e.quiet()
	closeServer(t, s)
}

func TestACallWithoutARoomEndsTheConnection(t *testing.T) {
	open := engine.Open{Handle: 1, Room: 5, Length: 40, Hash: "h", Limit: time.Minute}
	for _, x := range []struct {
		want  string
		calls []engine.Call
	}{
		{"handle 0", []engine.Call{engine.Open{Room: 5}}},
		{"handle 1 names an open room already", []engine.Call{open, open}},
	} {
		h := newHost()
		path, s := listen(t, h)
		c, _ := dial(t, path, prefillEngine(t))
		e := take(t, h.engines, "engine")
		for _, call := range x.calls {
			if err := c.Send(call); err != nil {
				t.Fatal(err)
			}
		}
		if reason := take(t, e.detached, "end of the engine"); !strings.Contains(reason, x.want) {
			t.Errorf("detached because %q, want %q", reason, x.want)
		}
		take(t, c.Done(), "end of the connection")
		if err := c.Err(); err == nil || !strings.Contains(err.Error(), x.want) {
			t.Errorf("the engine got %v, want %q", err, x.want)
		}
		e.quiet()
		closeServer(t, s)
	}
}

// An engine that stops reading is disconnected, and never blocks the node's actors.
func TestAnEngineThatDoesNotReadLosesItsConnection(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	a := prefillEngine(t)
	block := make(chan struct{})
	blocked := make(chan struct{}, 1)
	a.Tell = func(engine.Notice) { blocked <- struct{}{}; <-block }
	c, err := dialWithHandler(t, path, a)
	if err != nil {
		t.Fatal(err)
	}
	e := take(t, h.engines, "engine")
	value := strings.Repeat("v", 64<<10)
	e.notify(engine.Granted{Handle: 1})
	take(t, blocked, "notification")
	for range 1100 { // the engine does not read during this loop
		e.notify(engine.Complete{Handle: 1, Value: value})
	}
	if reason := take(t, e.detached, "end of the engine"); !strings.Contains(reason, "does not read: 64 MiB are queued") {
		t.Errorf("detached because %q", reason)
	}
	close(block)
	for len(blocked) > 0 {
		<-blocked
	}
	go func() {
		for range blocked {
		}
	}()
	take(t, c.Done(), "end of the connection")
	close(blocked)
	e.quiet()
	closeServer(t, s)
}

func TestCloseWaitsAndNamesEnginesThatAreNotQuiet(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	c, _ := dial(t, path, prefillEngine(t))
	e := take(t, h.engines, "engine")
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := s.Close(ctx); err == nil || !strings.Contains(err.Error(), "prefill engine p0") {
		t.Errorf("close: %v, want an error that names the engine", err)
	}
	if reason := take(t, e.detached, "end of the engine"); !strings.Contains(reason, "the node is closing its engine socket") {
		t.Errorf("detached because %q", reason)
	}
	take(t, c.Done(), "end of the connection")
	if mapped(t) != 2 {
		t.Error("the memory is unmapped before it is quiet")
	}
	e.quiet()
	closeServer(t, s)
	if _, err := os.Stat(path); !os.IsNotExist(err) {
		t.Errorf("the socket file still exists after Close: %v", err)
	}
}

func TestTheSocketOfARunningNodeIsNotReplaced(t *testing.T) {
	h := newHost()
	path, s := listen(t, h)
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket file is %v, %v, want mode 0600", info.Mode(), err)
	}
	if _, err := socket.Listen(path, socket.NoGroup, h, zaptest.NewLogger(t)); err == nil || !strings.Contains(err.Error(), "running node") {
		t.Errorf("a second node: %v", err)
	}
	c, _ := dial(t, path, prefillEngine(t)) // the first node still accepts engines
	e := take(t, h.engines, "engine")
	c.Close()
	take(t, e.detached, "end of the engine")
	e.quiet()
	closeServer(t, s)
}

func TestASocketOfADeadNodeIsReplaced(t *testing.T) {
	path := filepath.Join(t.TempDir(), "engines")
	l := stale(t, path)
	defer l.Close()
	s, err := socket.Listen(path, socket.NoGroup, newHost(), zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	closeServer(t, s)
	if err := os.WriteFile(path, []byte("a file"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := socket.Listen(path, socket.NoGroup, newHost(), zaptest.NewLogger(t)); err == nil || !strings.Contains(err.Error(), "not a socket") {
		t.Errorf("listen over a file: %v", err)
	}
}

func TestASecondAttachEndsTheConnection(t *testing.T) {
	attachTwice(t, 1, "descriptors")
	attachTwice(t, 0, "a second attach")
}

// smallAttach returns the attachment of a decode engine with one region.
func smallAttach(bytes uint64) *api.ToNode {
	return &api.ToNode{Body: &api.ToNode_Attach{Attach: &api.Attach{
		Version: 1, Role: api.Role_ROLE_DECODE, Instance: "d0", Size: &api.Rank{Dp: 1, Pp: 1, Cp: 1, Tp: 1}, Regions: []uint64{bytes},
		Model:   &api.Model{Components: []*api.Component{{Name: "k", Layers: []uint32{0}, Heads: 1, HeadBytes: 16, Dtype: "bf16"}}},
		Tensors: []*api.Tensor{{Component: "k", HeadHigh: 1, PageTokens: 1, PageStride: 16, RowStride: 16, HeadStride: 16, Layers: []*api.Layer{{Pages: 8}}}},
	}}}
}

// attachTwice sends a second attach with a number of descriptors, and checks why the engine is detached.
func attachTwice(t *testing.T, descriptors int, want string) {
	h := newHost()
	path, s := listen(t, h)
	conn := rawDial(t, path)
	memory := newMemory(t, 64<<10)
	attach := smallAttach(memory.Len())
	for _, n := range []int{1, descriptors} {
		if err := socket.WriteFrame(conn, attach, []*os.File{memory.File()}[:n]...); err != nil {
			t.Fatal(err)
		}
	}
	e := take(t, h.engines, "engine")
	if reason := take(t, e.detached, "end of the engine"); !strings.Contains(reason, want) {
		t.Errorf("detached because %q, want %q", reason, want)
	}
	e.quiet()
	closeServer(t, s)
	if _, err := io.ReadAll(conn); err != nil && !strings.Contains(err.Error(), "reset") {
		t.Error(err)
	}
}
