// Package security tests docs/security.md against nodes that the tests start on loopback.
package security

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/cmd/cli"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

const (
	patience = 30 * time.Second
	tokens   = 64

	// asProgram makes the test binary act as the kvferry program.
	asProgram = "SECURITY_TEST_AS_PROGRAM"
)

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		cli.Main("")
	}
	os.Exit(m.Run())
}

// fixture is a directory for keys, a prefill node a and a decode node b.
type fixture struct {
	*testing.T
	ctx    context.Context
	dir    string
	a, b   member
	p, d   *harness.Engine
	rooms  uint64
	nodes  []*node.Node
	memory []*rdma.Memory
}

type member struct {
	*node.Node
	logs *observer.ObservedLogs
}

func (m member) logged(text string) int { return m.logs.FilterMessageSnippet(text).Len() }

func newFixture(t *testing.T) *fixture {
	ctx, cancel := context.WithTimeout(t.Context(), 4*patience)
	f := &fixture{T: t, ctx: ctx, dir: t.TempDir()}
	t.Cleanup(func() {
		cancel()
		var closing sync.WaitGroup
		for _, n := range f.nodes {
			closing.Go(func() { n.Close(ctx) })
		}
		closing.Wait()
		for _, m := range f.memory {
			m.Close()
		}
	})
	return f
}

// secured starts and pairs both nodes. The directory "other" has the keys of another cluster.
func secured(t *testing.T, options ...func(*node.Config)) *fixture {
	t.Parallel()
	f := newFixture(t)
	for _, dir := range []string{"keys", "other"} {
		f.check(f.kvferry("keygen " + dir + " --node a,b,c --client client"))
	}
	f.pair(f.config("keys/a", options...), f.config("keys/b", options...))
	return f
}

func (f *fixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) eventually(what string, holds func() bool) {
	f.Helper()
	for end := time.Now().Add(patience); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			f.Fatalf("gave up waiting for %s", what)
		}
	}
}

func (f *fixture) kvferry(args string, environ ...string) error {
	self, err := os.Executable()
	f.check(err)
	c := exec.CommandContext(f.ctx, self, strings.Fields(args)...)
	c.Dir, c.Env = f.dir, append(environ, asProgram+"=1", "GORACE=atexit_sleep_ms=0")
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("kvferry %s: %w: %s", args, err, out)
	}
	return nil
}

func (f *fixture) read(path string) []byte {
	b, err := os.ReadFile(filepath.Join(f.dir, path))
	f.check(err)
	return b
}

func (f *fixture) write(path string, parts ...[]byte) {
	f.check(os.WriteFile(filepath.Join(f.dir, path), slices.Concat(parts...), 0o600))
}

// config configures a node with the files in one of keygen's subdirectories.
func (f *fixture) config(dir string, options ...func(*node.Config)) node.Config {
	dir = filepath.Join(f.dir, dir)
	c := node.Config{
		Name: filepath.Base(dir), GossipKeyFile: dir + "/gossip.key", HTTPToken: "token",
		Certificates: &node.TLS{CAFile: dir + "/ca.crt", CertFile: dir + "/tls.crt", KeyFile: dir + "/tls.key"},
	}
	for _, option := range options {
		option(&c)
	}
	return c
}

// start starts a node on free ports. It joins the first node.
func (f *fixture) start(c node.Config) member {
	f.Helper()
	core, logs := observer.New(zap.InfoLevel)
	c.Bind, c.HTTP, c.Join, c.Log = cmp.Or(c.Bind, "127.0.0.1:0"), "127.0.0.1:0", nil, zap.New(core)
	if c.Embed.Providers == nil {
		c.Providers = []string{"tcp"}
	}
	if len(f.nodes) > 0 {
		c.Join = []string{f.nodes[0].GossipAddress()}
		c.Links.AllEngines = true // a node without engines would otherwise open no connection
	}
	n, err := node.Start(f.ctx, c)
	f.check(err)
	f.nodes = append(f.nodes, n)
	return member{n, logs}
}

func (f *fixture) attach(m member, instance string) *harness.Engine {
	e := &harness.Engine{T: f.T, Layout: harness.Layout(f.T, harness.SmallModel(), 1, 1, 16, kv.NHD, 64)}
	for _, bytes := range e.Layout.Engines[0].RegionBytes {
		memory, err := rdma.NewMemory(instance, bytes)
		f.check(err)
		e.Memory, f.memory = append(e.Memory, memory), append(f.memory, memory)
	}
	var err error
	if c := (node.EngineConfig{Instance: instance, Layout: e.Layout, Memory: e.Memory}); instance == "p" {
		e.Prefill, err = m.AttachPrefill(f.ctx, c)
	} else {
		e.Decode, err = m.AttachDecode(f.ctx, c)
		err = errors.Join(err, m.WaitPaired(f.ctx, "p", instance), f.a.WaitPaired(f.ctx, "p", instance))
	}
	f.check(err)
	return e
}

func (f *fixture) pair(a, b node.Config) {
	f.a, f.b = f.start(a), f.start(b)
	f.p, f.d = f.attach(f.a, "p"), f.attach(f.b, "d")
}

// move moves the next room, and checks its bytes if it completes.
func (f *fixture) move() error {
	f.rooms++
	send, err := f.p.Prefill.Open(f.ctx, node.SendRequest{Room: f.rooms, Tokens: tokens})
	f.check(err)
	defer send.Free()
	receive, err := f.d.Decode.Receive(f.ctx, node.ReceiveRequest{Room: f.rooms, Prefill: "p", Length: tokens})
	f.check(err)
	defer receive.Free()
	f.p.Fill(f.rooms, send.Place(), 0, tokens)
	send.Chunk(tokens)
	sent, sendErr := send.Wait(f.ctx)
	received, err := receive.Wait(f.ctx)
	if f.check(errors.Join(sendErr, err)); !sent.Complete || !received.Complete {
		return fmt.Errorf("room %d: %s; %s", f.rooms, sent.Cause, received.Cause)
	}
	f.d.Check(f.rooms, receive.Place(), 0, tokens)
	return nil
}

func (f *fixture) healthy() {
	f.Helper()
	f.check(f.move())
}

func isComplaint(e observer.LoggedEntry) bool { return e.Level >= zap.WarnLevel }

// oneLine undoes the wrapping of a command's output.
func oneLine(err error) string { return strings.Join(strings.Fields(fmt.Sprint(err)), " ") }
