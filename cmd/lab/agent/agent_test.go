package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"kvferry/cluster"
	"kvferry/cmd/lab/named"
	"kvferry/engine"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/freeze"
)

// asNode makes the test binary serve a loneHost on its standard input and output.
const asNode = "KVFERRY_TEST_AS_NODE"

func TestMain(m *testing.M) {
	if os.Getenv(asNode) == "" {
		os.Exit(m.Run())
	}
	os.Stderr.WriteString("the log of a node\n")
	if Serve(context.Background(), new(loneHost), nil, os.Stdin, os.Stdout, zap.NewNop()) != nil {
		os.Exit(1)
	}
}

// loneHost is a node without peers: pairing and opening a room block until they are canceled.
type loneHost struct{ attached node.EngineConfig }

func (*loneHost) HTTPAddress() string       { return "" }
func (*loneHost) GossipAddress() string     { return "lone:1" }
func (*loneHost) Members() []cluster.Member { return make([]cluster.Member, 1) }
func (*loneHost) Done() <-chan struct{}     { return nil }
func (*loneHost) Err() error                { return nil }

func (*loneHost) WaitPaired(ctx context.Context, _, _ string) error {
	<-ctx.Done()
	return context.Cause(ctx)
}

func (h *loneHost) Attach(_ context.Context, _ string, c node.EngineConfig, _ named.Ring) (*Engine, error) {
	h.attached = c
	open := func(ctx context.Context, _ node.ReceiveRequest) (Room, error) { return nil, h.WaitPaired(ctx, "", "") }
	return &Engine{Open: open, Detach: func(context.Context) error { return nil }}, nil
}

var attachDecode = Command{Op: Attach, Wait: time.Minute, Engine: EngineSpec{Role: Decode, Instance: "d", Pages: 8, Deployment: &kv.Deployment{
	Model: kv.Model{ID: "m", Components: []kv.Component{{Name: "k", Kind: kv.Paged, Layers: []int{0}, Heads: 1, HeadBytes: 64, DType: kv.BF16}}},
	TP:    1, PP: 1, DP: 1, PageTokens: 16, Layout: kv.NHD, MetaRows: 4, MetaRowBytes: 256,
}}}

// startChild starts the test binary as a node with a decode engine.
func startChild(t *testing.T, log io.Writer) *Node {
	t.Helper()
	n, err := Start(func(string, []string) (Process, error) {
		command := exec.Command(os.Args[0])
		command.Env, command.Stderr = append(os.Environ(), asNode+"=1"), log
		return Exec(command)
	}, "child")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close(0) })
	n.Send(attachDecode)
	expect(t, n, Ready)
	expect(t, n, Attach)
	return n
}

func expect(t *testing.T, n *Node, want Op) Event {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	e, err := n.Next(ctx)
	if err != nil || e.Op != want {
		t.Fatalf("got %+v, %v, want %s", e, err, want)
	}
	return e
}

func TestStopEndsTheRoomsAndThenTheChild(t *testing.T) {
	var log strings.Builder
	n := startChild(t, &log)
	n.Send(Command{Op: Open, Room: 7, Tokens: 1})
	n.Send(Command{Op: Stop})
	if e := expect(t, n, Open); e.Room != 7 || e.OK || !strings.Contains(e.Reason, "stopping") {
		t.Errorf("got %+v", e)
	}
	expect(t, n, Stop)
	if err := n.Close(time.Minute); err != nil || log.String() != "the log of a node\n" {
		t.Fatalf("%v, log %q", err, &log)
	}
}

func TestAChildExitsWhenItsInputEnds(t *testing.T) {
	for _, busyWith := range []Op{Usage, Pair, Open} {
		n := startChild(t, nil)
		n.Send(Command{Op: busyWith, Peers: []string{"p"}, Wait: time.Hour})
		if err := n.Close(time.Minute); err != nil {
			t.Errorf("%s: %v", busyWith, err)
		}
	}
}

func TestAKilledChildIsReapedAndReportedWithItsLog(t *testing.T) {
	for name, kill := range map[string]func(*Node){
		"by a signal":              (*Node).Kill,
		"because it does not exit": func(n *Node) { n.Close(time.Millisecond) },
		"because it does not read": func(n *Node) {
			for range 2 * commandQueue { // more than the queue and the pipe hold
				n.Send(Command{Op: Abort})
			}
		},
	} {
		n := startChild(t, nil)
		freeze.Process(t, n.PID)
		kill(n)
		if _, err := n.Ask(t.Context(), Command{Op: Usage}); fmt.Sprint(err) != "child died: signal: killed\nthe log of a node" {
			t.Errorf("%s: got %v", name, err)
		}
		if err := syscall.Kill(n.PID, 0); err != syscall.ESRCH {
			t.Errorf("%s: process %d still exists: %v", name, n.PID, err)
		}
	}
}

func TestAnUnreadableReplyIsReportedAsTheCause(t *testing.T) {
	for _, reply := range []string{"hello", `{"op": []}`} {
		n, err := Start(func(string, []string) (Process, error) {
			return Exec(exec.Command("sh", "-c", `echo "$0"; exec sleep 60`, reply))
		}, "child")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := n.Next(t.Context()); !strings.Contains(fmt.Sprint(err), "unreadable reply: ") {
			t.Errorf("%s: got %v, want the cause", reply, err)
		}
	}
}

func TestAFailedCommandReachesTheParent(t *testing.T) {
	n := startChild(t, nil)
	if _, err := n.Ask(t.Context(), Command{Op: "dance"}); fmt.Sprint(err) != "child: dance: unknown command" {
		t.Error(err)
	}
	c := Cluster{{Node: n}, {Name: "not started"}}
	if err := c.Close(time.Minute); !strings.HasPrefix(fmt.Sprint(err), "child died: dance: unknown command") {
		t.Error(err)
	}
}

func TestServeRejectsInvalidCommands(t *testing.T) {
	attach, _ := json.Marshal(attachDecode)
	for _, c := range []struct{ input, want string }{
		{`{"op": "open", "room": 1}`, "open: no engine is attached"},
		{`{"op": "attach"}`, "attach: the deployment is missing"},
		{`{"op": "stop", "extra": 1}`, `read a command: json: unknown field "extra"`},
		{`{"op": "attach", "engine": {"deployment": {}}}`, `attach: role is ""`},
		{`{"op": "attach", "engine": {"role": "decode", "deployment": {}}}`, "attach: "},
		{`nonsense`, "read a command: invalid character"},
		{string(attach) + string(attach), "already attached"},
		{string(attach) + `{"op": "open"} {"op": "open"}`, "already open"},
		{string(attach) + `{"op": "echo"}`, "no probe"},
	} {
		var out strings.Builder
		r, w := io.Pipe() // stays open, so only the command can end Serve
		go io.WriteString(w, c.input+"\n")
		err := Serve(t.Context(), new(loneHost), nil, r, &out, zap.NewNop())
		r.Close()
		if err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(out.String(), `"Op":"failed"`) {
			t.Errorf("%s: got %v, want %q; events: %s", c.input, err, c.want, &out)
		}
	}
}

func TestStatSeesAByteOutsideOfRooms(t *testing.T) {
	inR, inW := io.Pipe()
	outR, outW := io.Pipe()
	host := new(loneHost)
	var serving errgroup.Group
	serving.Go(func() error {
		defer outW.Close()
		return Serve(t.Context(), host, nil, inR, outW, zap.NewNop())
	})
	n := NewChild[Command, Event]("n", Process{Input: inW, Output: outR, Wait: serving.Wait, Signal: func(os.Signal) error { return outR.Close() }})
	defer n.Close(time.Minute)
	n.Send(attachDecode)
	n.Send(Command{Op: Stat})
	expect(t, n, Ready)
	expect(t, n, Attach)
	if e := expect(t, n, Stat); e.Goroutines == 0 || e.Heap == 0 || e.Members != 1 || e.OpenRooms != 0 || e.Wrong.Bytes != 0 {
		t.Errorf("got %+v", e)
	}
	host.attached.Memory[0].Bytes()[100]++
	for _, op := range []Op{Stat, Stop} {
		n.Send(Command{Op: op})
		if e := expect(t, n, op); e.Wrong.Bytes != 1 || e.Wrong.First == "" {
			t.Errorf("after one stray byte: %+v", e)
		}
	}
}

// pageRoom holds pages of a real pool until it is freed.
type pageRoom struct {
	Room
	pool  *engine.Pool
	pages []uint32
}

func (pageRoom) Abort(string)                              {}
func (pageRoom) Wait(context.Context) (node.Result, error) { return node.Result{}, nil }
func (r pageRoom) Free()                                   { r.pool.Give(r.pages) }

func TestScatterLeavesNoAdjacentPagesFree(t *testing.T) {
	for _, pages := range []uint32{2, 8, 1000} {
		pool := engine.NewPool(pages)
		s := &server{spec: attachDecode.Engine, engine: &Engine{Open: func(context.Context, node.ReceiveRequest) (Room, error) {
			taken, _ := pool.Take(1)
			return pageRoom{pool: pool, pages: taken}, nil
		}}}
		s.spec.Pages = pages
		if err := s.scatter(t.Context()); err != nil {
			t.Fatal(err)
		}
		free, _ := pool.Take(pool.Free())
		if len(free) != int(pages/2) || slices.ContainsFunc(free, func(p uint32) bool { return slices.Contains(free, p+1) }) {
			t.Errorf("%d pages: got the free pages %v, want every second one", pages, free)
		}
	}
}
