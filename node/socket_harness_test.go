package node

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	decide "kvferry/engine"
	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node/socket"
	"kvferry/node/socket/client"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/tcp"
)

// inbox collects the notifications that a node sends to an engine.
type inbox struct{ c chan decide.Notice }

func (w inbox) notify(m decide.Notice) { w.c <- m }

// next returns the next notification, skipping Pair and Offered.
func (w inbox) next(t *testing.T) decide.Notice {
	t.Helper()
	for {
		select {
		case m := <-w.c:
			switch m.(type) {
			case decide.Pair, decide.Offered:
			default:
				return m
			}
		case <-time.After(20 * time.Second):
			t.Fatal("no notification within 20 s")
		}
	}
}

// pair returns the next Pair notification, skipping all others.
func (w inbox) pair(t *testing.T) decide.Pair {
	t.Helper()
	for {
		select {
		case m := <-w.c:
			if p, ok := m.(decide.Pair); ok {
				return p
			}
		case <-time.After(20 * time.Second):
			t.Fatal("no Pair notification within 20 s")
		}
	}
}

// TestMain runs a node instead of the tests if startProcess started this binary.
func TestMain(m *testing.M) {
	if name := os.Getenv("KVFERRY_TEST_NODE"); name != "" {
		if err := serveNode(name); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// serveNode starts a node, prints its gossip address, and runs until standard input is closed.
func serveNode(name string) error {
	log, err := zap.NewDevelopment(zap.AddStacktrace(zap.FatalLevel))
	if err != nil {
		return err
	}
	config := Config{Name: name, Bind: "127.0.0.1:0", Join: os.Args[2:], EngineSocket: os.Args[1], Log: log}
	if os.Getenv(reachDevices) != "" {
		data, err := tcp.Listen(tcp.Config{Bind: "127.0.0.1:0"})
		if err != nil {
			return err
		}
		config.Embed.Providers = []rdma.Provider{deviceReach{data}}
	}
	n, err := Start(context.Background(), config)
	if err != nil {
		return err
	}
	fmt.Println(n.GossipAddress())
	_, _ = io.Copy(io.Discard, os.Stdin)
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return n.Close(ctx)
}

// startProcess starts a node with an engine socket in a child process, and returns its gossip
// address.
func startProcess(t *testing.T, name, path string, join ...string) string {
	t.Helper()
	c := exec.Command(os.Args[0], append([]string{path}, join...)...)
	c.Env = append(os.Environ(), "KVFERRY_TEST_NODE="+name)
	var log bytes.Buffer
	c.Stderr = &log
	stdin, err := c.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = stdin.Close()
		if err := c.Wait(); err != nil {
			t.Errorf("node %s: %v", name, err)
		}
		if t.Failed() {
			t.Logf("log of node %s:\n%s", name, log.String())
		}
	})
	address, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		t.Fatalf("node %s did not start: %v", name, err)
	}
	return strings.TrimSpace(address)
}

// ownEngine is an engine that allocates its own pages. It attaches to a dedicated node through the
// engine socket.
type ownEngine struct {
	*client.Client
	inbox
	gossip string // the node's gossip address
	memory *rdma.Memory
	layout *kv.Instance
}

func startOwn(t *testing.T, name string, role messages.Role, d kv.Deployment, join ...string) *ownEngine {
	t.Helper()
	return startOwnIn(t, func(m *rdma.Memory) *rdma.Memory { return m }, name, role, d, join...)
}

// startOwnIn starts a node and attaches an engine. export converts the memory before it is attached.
func startOwnIn(t *testing.T, export func(*rdma.Memory) *rdma.Memory, name string, role messages.Role, d kv.Deployment, join ...string) *ownEngine {
	t.Helper()
	path := filepath.Join(t.TempDir(), "engines")
	gossip := startProcess(t, name, path, join...)
	layout, reasons := d.Instance(64)
	if len(reasons) > 0 {
		t.Fatal(reasons)
	}
	memory, err := rdma.NewMemory(name, layout.Engines[0].RegionBytes[0])
	if err != nil {
		t.Fatal(err)
	}
	e := &ownEngine{inbox: inbox{make(chan decide.Notice, 1024)}, gossip: gossip, memory: memory, layout: layout}
	e.Client, err = client.Dial(t.Context(), path, client.Attach{
		Attachment: socket.Attachment{
			Software: "test", Role: role, Instance: name, Layout: layout, Memory: []*rdma.Memory{export(memory)},
			Addresses: []string{name + ":8998"}, ValueBytes: 8, Hashes: true, Offers: true,
		},
		Tell: e.notify,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { e.Client.Close() })
	return e
}

func ownDeployment(layers int) kv.Deployment {
	all := make([]int, layers)
	for i := range all {
		all[i] = i
	}
	return kv.Deployment{
		Model: kv.Model{ID: "m", Components: []kv.Component{
			{Name: "k", Kind: kv.Paged, Layers: all, Heads: 2, HeadBytes: 16, DType: kv.BF16},
			{Name: "v", Kind: kv.Paged, Layers: all, Heads: 2, HeadBytes: 16, DType: kv.BF16},
		}},
		TP: 1, PP: 1, DP: 1, PageTokens: 4, Layout: kv.NHD,
	}
}

// rows calls visit for every row of every page of the engine.
func (e *ownEngine) rows(visit func(layer, page, row int, component string, b []byte)) {
	for i := range e.layout.Engines[0].Shards {
		s := &e.layout.Engines[0].Shards[i]
		for _, l := range s.Layers {
			for p := range l.Pages {
				for r := range s.PageTokens {
					at := s.RowOffset(l, p, r, 0)
					visit(l.Layer, int(p), int(r), s.Component, e.memory.Bytes()[at:at+32])
				}
			}
		}
	}
}

func table(first uint64, pages ...uint32) []kv.PoolTable {
	return []kv.PoolTable{{PageTable: kv.PageTable{First: first, Pages: pages}}}
}
