// Package api tests the HTTP API of real nodes on loopback.
package api

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

const patience = 30 * time.Second

// cluster starts nodes that join the first one, and closes them when the test ends.
type cluster struct {
	*testing.T
	ctx    context.Context
	nodes  []*node.Node
	memory []*rdma.Memory
}

func newCluster(t *testing.T) *cluster {
	ctx, cancel := context.WithTimeout(t.Context(), 4*patience)
	c := &cluster{T: t, ctx: ctx}
	t.Cleanup(func() {
		cancel()
		var closing sync.WaitGroup
		for _, n := range c.nodes {
			closing.Go(func() { n.Close(ctx) })
		}
		closing.Wait()
		for _, m := range c.memory {
			m.Close()
		}
	})
	return c
}

func (c *cluster) check(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) eventually(what string, holds func() bool) {
	c.Helper()
	for end := time.Now().Add(patience); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			c.Fatalf("gave up waiting for %s", what)
		}
	}
}

func (c *cluster) start(name string, options ...func(*node.Config)) *node.Node {
	c.Helper()
	config := node.Config{Name: name, Bind: "127.0.0.1:0", HTTP: "127.0.0.1:0", Providers: []string{"tcp"}}
	if len(c.nodes) > 0 {
		config.Join = []string{c.nodes[0].GossipAddress()}
	}
	for _, option := range options {
		option(&config)
	}
	n, err := node.Start(c.ctx, config)
	c.check(err)
	c.nodes = append(c.nodes, n)
	return n
}

func (c *cluster) awaitMembers() {
	c.Helper()
	for _, n := range c.nodes {
		c.eventually("all members", func() bool { return len(n.Members()) == len(c.nodes) })
	}
}

func (c *cluster) engine(instance string, model kv.Model) node.EngineConfig {
	config := node.EngineConfig{Instance: instance, Layout: harness.Layout(c.T, model, 1, 1, 16, kv.NHD, 64)}
	for _, bytes := range config.Layout.Engines[0].RegionBytes {
		m, err := rdma.NewMemory(instance, bytes)
		c.check(err)
		config.Memory, c.memory = append(config.Memory, m), append(c.memory, m)
	}
	return config
}

func (c *cluster) prefill(n *node.Node, instance string) *node.Prefill {
	e, err := n.AttachPrefill(c.ctx, c.engine(instance, harness.SmallModel()))
	c.check(err)
	return e
}

func (c *cluster) decode(n *node.Node, instance string) *node.Decode {
	e, err := n.AttachDecode(c.ctx, c.engine(instance, harness.SmallModel()))
	c.check(err)
	return e
}

// pair starts node a with the prefill instance p, and node b with the decode instance d.
func (c *cluster) pair() (a, b *node.Node, p *node.Prefill, d *node.Decode) {
	a, b = c.start("a"), c.start("b")
	p, d = c.prefill(a, "p"), c.decode(b, "d")
	c.check(errors.Join(a.WaitPaired(c.ctx, "p", "d"), b.WaitPaired(c.ctx, "p", "d")))
	return a, b, p, d
}

// room is both sides of a request.
type room struct {
	send    *node.Send
	receive *node.Receive
}

func open(ctx context.Context, p *node.Prefill, d *node.Decode, id uint64) (r room, err error) {
	if r.send, err = p.Open(ctx, node.SendRequest{Room: id, Tokens: 16}); err != nil {
		return r, err
	}
	if r.receive, err = d.Receive(ctx, node.ReceiveRequest{Room: id, Prefill: p.ID().Instance, Length: 16}); err != nil {
		r.send.Abort("decode refused the request")
		r.send.Free()
	}
	return r, err
}

func (r room) finish(ctx context.Context) error {
	defer r.send.Free()
	defer r.receive.Free()
	r.send.Chunk(16)
	sent, sendErr := r.send.Wait(ctx)
	received, receiveErr := r.receive.Wait(ctx)
	if !sent.Complete || !received.Complete {
		return errors.Join(sendErr, receiveErr, errors.New(sent.Cause+"; "+received.Cause))
	}
	return nil
}

func (c *cluster) request(n *node.Node, method, path, body, accept string) *http.Response {
	c.Helper()
	r, err := http.NewRequestWithContext(c.ctx, method, "http://"+n.HTTPAddress()+path, strings.NewReader(body))
	c.check(err)
	r.Header = http.Header{"Content-Type": {"application/json"}, "Accept": {accept}}
	response, err := http.DefaultClient.Do(r)
	c.check(err)
	c.Cleanup(func() { response.Body.Close() })
	return response
}

func (c *cluster) code(n *node.Node, path string) int {
	return c.request(n, "GET", path, "", "").StatusCode
}

// values reads the JSON values of a successful response.
func values[T any](c *cluster, r *http.Response) (all []T) {
	c.Helper()
	if r.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(r.Body)
		c.Fatalf("%s: %s", r.Status, text)
	}
	for d := json.NewDecoder(r.Body); d.More(); {
		var v T
		c.check(d.Decode(&v))
		all = append(all, v)
	}
	return all
}

func get[T any](c *cluster, n *node.Node, path string) T {
	c.Helper()
	return values[T](c, c.request(n, "GET", path, "", ""))[0]
}

func post[T any](c *cluster, n *node.Node, path, body string) []T {
	c.Helper()
	return values[T](c, c.request(n, "POST", path, body, ""))
}

// stream yields the server-sent events that have the given name. An empty name selects the unnamed events.
func stream[T any](c *cluster, n *node.Node, path, name string) func(func(T) bool) {
	lines := bufio.NewScanner(c.request(n, "GET", path, "", "text/event-stream").Body)
	return func(yield func(T) bool) {
		for event := ""; lines.Scan(); {
			var v T
			switch field, value, _ := strings.Cut(lines.Text(), ": "); {
			case field == "event" || lines.Text() == "":
				event = value
			case field == "data" && event == name && (json.Unmarshal([]byte(value), &v) != nil || !yield(v)):
				return
			}
		}
	}
}

func ready(r status.Routes) (pairs []status.Route) {
	for _, p := range r.Pairs {
		if p.Ready {
			pairs = append(pairs, p)
		}
	}
	return pairs
}
