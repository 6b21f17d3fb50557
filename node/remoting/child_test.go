package remoting_test

import (
	"bufio"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/goleak"
	"go.uber.org/zap"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"kvferry/messages"
	"kvferry/node/remoting"
)

// childVariable makes the test binary run as a node that reads commands and prints events. Each node is a
// separate process, so that tests can freeze and kill it.
const childVariable = "KVFERRY_REMOTING_TEST_CHILD"

func TestMain(m *testing.M) {
	if os.Getenv(childVariable) == "" {
		os.Exit(m.Run())
	}
	if err := child(os.Args[1], os.Args[2]); err != nil {
		fmt.Println("error", err)
		os.Exit(3)
	}
}

// outMu keeps the lines that out prints from interleaving.
var outMu sync.Mutex

func out(a ...any) {
	outMu.Lock()
	defer outMu.Unlock()
	fmt.Println(a...)
}

func child(bind, tlsDir string) error {
	ignore := []goleak.Option{goleak.IgnoreCurrent(), // also ignore the dead-letter log throttle, which exits after a second
		goleak.IgnoreAnyFunction("github.com/asynkron/protoactor-go/actor.NewThrottle.func1.1")}
	log := zap.NewNop()
	system := remoting.NewSystem(log)
	config := remoting.Config{Bind: bind}
	if tlsDir != "" {
		config.TLS = &remoting.TLS{CAFile: tlsDir + "/ca.pem", CertFile: tlsDir + "/cert.pem", KeyFile: tlsDir + "/key.pem"}
	}
	var r endpoint
	var err error
	if bind == stock {
		r = startStock(system)
	} else {
		r, err = remoting.Start(system, config, log)
	}
	if err != nil {
		return err
	}
	system.EventStream.Subscribe(func(e any) {
		if d, ok := e.(*actor.DeadLetterEvent); ok {
			out("dead", fmt.Sprintf("%T", d.Message))
		}
	})
	echo, err := system.Root.SpawnNamed(actor.PropsFromFunc(receive), "kvferry/peers/echo")
	if err != nil {
		return err
	}
	private, err := system.Root.SpawnNamed(actor.PropsFromFunc(func(c actor.Context) {
		if _, ok := c.Message().(*messages.Envelope); ok {
			out("private reached")
		}
	}), "kvferry/private")
	if err != nil {
		return err
	}
	out("ready", r.Address())
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		w := strings.Fields(lines.Text())
		if w[0] == "close" {
			break
		}
		command(system, r, echo, w)
	}
	err = r.Close()
	system.Root.Send(actor.NewPID("127.0.0.1:1", "kvferry/peers/echo"), &messages.Envelope{})
	for _, p := range []*actor.PID{echo, private} {
		_ = system.Root.StopFuture(p).Wait()
	}
	out("closed", err, "leaks", strings.ReplaceAll(fmt.Sprint(goleak.Find(ignore...)), "\n", " | "))
	return nil
}

// receive implements the echo actor. It answers an envelope with one whose number is 1000 higher.
func receive(c actor.Context) {
	switch m := c.Message().(type) {
	case *messages.Envelope:
		out("got", m.Number)
		if s := c.Sender(); s != nil {
			out("from", s.Address, s.Id, s.RequestId, c.MessageHeader().Get("key"))
		}
		if m.Number < 1000 && m.From.GetName() != "" {
			c.Send(actor.NewPID(m.From.GetName(), "kvferry/peers/echo"), &messages.Envelope{Number: m.Number + 1000})
		}
	case *wrapperspb.StringValue:
		out("foreign type reached")
	case *actor.PID:
		c.Watch(m)
		out("watching")
	case *actor.Terminated:
		out("terminated", m.Who.Address, m.Why)
	case *actor.Stopped:
		out("stopped")
	}
}

func command(system *actor.ActorSystem, r endpoint, echo *actor.PID, w []string) {
	var to *actor.PID
	if len(w) > 2 {
		to = actor.NewPID(w[1], w[2])
	}
	number := func(i int) uint64 { n, _ := strconv.ParseUint(w[i], 10, 64); return n }
	switch w[0] {
	case "send":
		system.Root.Send(to, &messages.Envelope{Number: number(3), From: &messages.NodeRef{Name: r.Address()}})
	case "burst": // count, size
		pad := &messages.Envelope_NotFit{NotFit: &messages.NotFit{Field: strings.Repeat("x", int(number(4)))}}
		for i := range number(3) {
			system.Root.Send(to, &messages.Envelope{Number: i + 1, Body: pad})
		}
	case "requests": // count
		for i := range number(3) {
			sender := &actor.PID{Address: r.Address(), Id: fmt.Sprint("s", i%3), RequestId: uint32(i)}
			system.Root.Send(to, &actor.MessageEnvelope{Message: &messages.Envelope{}, Sender: sender, Header: map[string]string{"key": fmt.Sprint("v", i)}})
		}
	case "foreign":
		system.Root.Send(to, wrapperspb.String("x"))
	case "text":
		system.Root.Send(to, "not a protobuf")
	case "stop":
		system.Root.Stop(to)
	case "watch":
		system.Root.Send(echo, to)
	case "peerdown":
		r.PeerDown(w[1])
	case "usage":
		files, _ := os.ReadDir("/proc/self/fd")
		out("usage", runtime.NumGoroutine(), len(files))
	case "dropped":
		out("dropped", r.Dropped())
	case "start-again":
		_, err := remoting.Start(system, remoting.Config{Bind: "127.0.0.1:0"}, zap.NewNop())
		out("start again", err)
		_, err = remoting.Start(remoting.NewSystem(zap.NewNop()), remoting.Config{Bind: r.Address()}, zap.NewNop())
		out("start there", err)
	}
}

// process is the test's handle on a child.
type process struct {
	t       *testing.T
	cmd     *exec.Cmd
	in      *bufio.Writer
	lines   chan string
	address string
}

func start(t *testing.T, bind, tlsDir string) *process {
	t.Helper()
	cmd := exec.Command(os.Args[0], bind, tlsDir)
	cmd.Env = append(os.Environ(), childVariable+"=1", "HTTPS_PROXY=http://127.0.0.1:9", "GORACE=halt_on_error=1 atexit_sleep_ms=0")
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p := &process{t: t, cmd: cmd, in: bufio.NewWriter(stdin), lines: make(chan string, 4096)}
	go func() {
		defer close(p.lines)
		for s := bufio.NewScanner(stdout); s.Scan(); {
			p.lines <- s.Text()
		}
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	p.address = strings.TrimPrefix(p.expect("ready "), "ready ")
	return p
}

func (p *process) do(format string, a ...any) {
	p.t.Helper()
	fmt.Fprintf(p.in, format+"\n", a...)
	if err := p.in.Flush(); err != nil {
		p.t.Fatal(err)
	}
}

// expect waits for a line with the given prefix. The remaining arguments are forbidden strings: the test
// fails if an earlier line contains one.
func (p *process) expect(prefix string, never ...string) string {
	p.t.Helper()
	timeout := time.After(20 * time.Second)
	for {
		select {
		case line, ok := <-p.lines:
			if !ok {
				p.t.Fatalf("%s ended, want %q", p.address, prefix)
			}
			if strings.HasPrefix(line, prefix) {
				return line
			}
			for _, n := range never {
				if strings.Contains(line, n) {
					p.t.Fatalf("got %q", line)
				}
			}
		case <-timeout:
			p.t.Fatalf("%s: got nothing in 20 s, want %q", p.address, prefix)
		}
	}
}

// until repeats a command with increasing numbers until one is answered, because messages may be lost while
// a connection closes.
func (p *process) until(format string, from int) {
	p.t.Helper()
	for i := from; i < from+50; i++ {
		p.do(format, i)
		retry := time.After(200 * time.Millisecond)
		for waiting := true; waiting; {
			select {
			case line := <-p.lines:
				if n, _ := strconv.Atoi(strings.TrimPrefix(line, "got ")); n >= 1000+from {
					return
				}
			case <-retry:
				waiting = false
			}
		}
	}
	p.t.Fatalf("%s: got no answer to %q", p.address, format)
}

// quit closes the child's remoting and waits for its exit. It fails the test if the child reports a race or
// a leak.
func (p *process) quit() {
	p.t.Helper()
	p.do("close")
	if got := p.expect("closed"); got != "closed <nil> leaks <nil>" {
		p.t.Errorf("got %q", got)
	}
	for range p.lines {
	}
	if err := p.cmd.Wait(); err != nil {
		p.t.Errorf("%s: %v", p.address, err)
	}
}

func (p *process) signal(s syscall.Signal) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		p.t.Fatal(err)
	}
}

// freeAddress returns a loopback address with a port that is currently unused.
func freeAddress(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().String()
}
