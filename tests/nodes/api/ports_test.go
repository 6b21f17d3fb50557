package api

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kvferry/actors/observe/status"
	"kvferry/node"
	"kvferry/tests/support/ports"
)

func address(port int) string { return fmt.Sprint("127.0.0.1:", port) }

func TestNodesFourPortsApartStart(t *testing.T) {
	for name, waves := range map[string][][]int{"ascending": {{0}, {1}}, "descending": {{1}, {0}}, "at once": {{0, 1, 2, 3, 4, 5}}} {
		t.Run(name, func(t *testing.T) {
			c, first := newCluster(t), ports.Free(t, 25)
			for _, wave := range waves {
				var starting sync.WaitGroup
				nodes, errs := make([]*node.Node, len(wave)), make([]error, len(wave))
				for i, k := range wave {
					starting.Go(func() {
						nodes[i], errs[i] = node.Start(c.ctx, node.Config{Name: fmt.Sprint("n", k), Bind: address(first + 4*k), HTTP: address(first + 4*k + 4), HTTPOptional: true})
					})
				}
				starting.Wait()
				c.check(errors.Join(errs...))
				c.nodes = append(c.nodes, nodes...)
			}
			for _, n := range c.nodes {
				if got := get[status.Node](c, n, "/v1/node").Name; got != n.Self().Name {
					t.Errorf("%s answers at the address of %s", got, n.Self())
				}
			}
		})
	}
}

func TestListenerMovesOnlyIfItIsOptionalAndItsPortIsNeeded(t *testing.T) {
	c, port := newCluster(t), ports.Free(t, 4)
	a := c.start("a", func(c *node.Config) { c.HTTP, c.HTTPOptional = address(port), true })
	if c.start("elsewhere", func(c *node.Config) { c.Bind = fmt.Sprint("127.0.0.2:", port) }); a.HTTPAddress() != address(port) {
		t.Error("the listener moved for a node on another IP address")
	}
	b := c.start("b", func(c *node.Config) { c.HTTP = address(port) })
	if _, err := node.Start(c.ctx, node.Config{Name: "c", Bind: address(port)}); err == nil || b.HTTPAddress() != address(port) {
		t.Error("a configured listener gave up its port")
	}
	if n := c.start("last", func(c *node.Config) { c.HTTP, c.HTTPOptional = address(65536), true }); c.code(n, "/healthz") != 200 {
		t.Error("the node did not replace an out-of-range default port (65536) with a free port")
	}
}

func TestANodeThatFailsToStartTakesNoOthersPort(t *testing.T) {
	c, first := newCluster(t), ports.Free(t, 9)
	core, logs := observer.New(zap.InfoLevel)
	a := c.start("a", func(c *node.Config) {
		c.Bind = address(first)
		c.HTTP, c.HTTPOptional = address(first+4), true
		c.Log = zap.New(core)
	})
	fails := func(why string, config node.Config, model string) {
		t.Helper()
		_, err := node.StartDecode(c.ctx, config, node.EngineConfig{Model: model, Pages: 1})
		if !strings.Contains(fmt.Sprint(err), why) {
			t.Fatalf("got %v, want %s", err, why)
		}
		if a.HTTPAddress() != address(first+4) || c.code(a, "/healthz") != 200 {
			t.Fatalf("after %v: the running node is at %s, want an answer at %s", err, a.HTTPAddress(), address(first+4))
		}
	}
	const model = "llama-3.1-8b"
	fails("in use", node.Config{Bind: address(first + 1)}, model)
	fails("in use", node.Config{Bind: address(first + 2)}, model)
	if logs.FilterMessageSnippet("HTTP port is taken").Len() > 0 {
		t.Error("the listener has moved for a node whose first port is taken")
	}
	fails("in use", node.Config{Bind: address(first + 4), DataPort: first}, model)
	fails("missing", node.Config{Bind: address(first + 3), GossipKeyFile: filepath.Join(t.TempDir(), "missing")}, model)
	fails("unknown-model", node.Config{Bind: address(first + 4)}, "unknown-model")
}
