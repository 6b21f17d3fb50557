package api

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/node"
	"kvferry/tests/support/extent"
)

func TestDrainOutlivesItsClientAndWaitsForRooms(t *testing.T) {
	c := newCluster(t)
	a, _, p, d := c.pair()
	r, err := open(c.ctx, p, d, 1)
	c.check(err)
	c.request(a, "POST", "/v1/leave", "", "").Body.Close()
	if ready, healthy := c.code(a, "/readyz"), c.code(a, "/healthz"); ready != 503 || healthy != 200 {
		t.Errorf("got %d from /readyz and %d from /healthz", ready, healthy)
	}
	select {
	case <-a.Leaving():
		t.Fatal("the node leaves with an open room")
	case <-time.After(200 * time.Millisecond):
	}
	c.check(r.finish(c.ctx))
	select {
	case <-a.Leaving():
	case <-c.ctx.Done():
		t.Fatal("the node does not leave")
	}
	for _, e := range []*node.Prefill{p, c.prefill(a, "late")} {
		if _, err := open(c.ctx, e, d, 2); err == nil || !strings.Contains(err.Error(), "leaving") {
			t.Errorf("%s: got %v, want a refusal", e.ID(), err)
		}
	}
}

func TestLeaveAbortsAtItsLimitAndNotifiesPeers(t *testing.T) {
	for side, name := range []string{"prefill", "decode"} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t)
			_, _, p, d := c.pair()
			n, other := c.nodes[side], c.nodes[1-side]
			r, err := open(c.ctx, p, d, 1)
			c.check(err)
			closed, queued := make(chan error, 1), make(chan error, 1)
			go func() { // the request needs the whole pool, so it waits
				var err error
				if side == 0 {
					_, err = p.Open(c.ctx, node.SendRequest{Room: 2, Tokens: 1024})
				} else {
					_, err = d.Receive(c.ctx, node.ReceiveRequest{Room: 2, Prefill: "p", Length: 1024})
				}
				queued <- err
			}()
			c.eventually("a queued request", func() bool { return get[status.Node](c, n, "/v1/node").Engines[0].Queued == 1 })
			go func() {
				<-n.Leaving()
				closed <- n.Close(c.ctx)
			}()
			lines := post[status.Drain](c, n, "/v1/leave", `{"timeout_seconds":0.5}`)
			if last := lines[len(lines)-1]; !last.Done || last.Aborted != 2 || last.Rooms != 0 {
				t.Errorf("got %+v", lines)
			}
			const cause = "drain reached the time limit"
			for _, wait := range []func(context.Context) (node.Result, error){r.send.Wait, r.receive.Wait} {
				if got, err := wait(c.ctx); !strings.Contains(got.Cause, cause) {
					t.Errorf("got %+v, %v", got, err)
				}
			}
			if err := <-queued; err == nil || !strings.Contains(err.Error(), cause) {
				t.Errorf("the queued request got %v", err)
			}
			c.check(<-closed)
			events := get[[]status.Event](c, other, "/v1/events")
			if !slices.ContainsFunc(events, func(e status.Event) bool { return strings.Contains(e.Fields["cause"], "the node is leaving") }) {
				t.Errorf("the peer was not notified of the leave: %+v", events)
			}
		})
	}
}

func TestRollingRestart(t *testing.T) {
	extent.Rare(t, "thousands of requests")
	t.Run("a router that follows the routes loses nothing", func(t *testing.T) {
		if lost := rollingRestart(t, true, "p0", "d0", "p1", "d1"); len(lost) > 0 {
			t.Errorf("lost %d requests, the first by: %v", len(lost), lost[0])
		}
	})
	t.Run("a router that ignores them loses requests", func(t *testing.T) {
		if lost := rollingRestart(t, false, "p0"); len(lost) == 0 {
			t.Error("lost no request")
		}
	})
}

// rollingRestart restarts nodes of a cluster with two prefill and two decode instances under load.
func rollingRestart(t *testing.T, follow bool, restart ...string) (lost []error) {
	c := newCluster(t)
	gateway := c.start("gateway")
	var mu sync.RWMutex
	nodes, prefills, decodes := map[string]*node.Node{}, map[string]*node.Prefill{}, map[string]*node.Decode{}
	start := func(name string) {
		nodes[name] = c.start(name)
		mu.Lock()
		defer mu.Unlock()
		if name[0] == 'p' {
			prefills[name] = c.prefill(nodes[name], name)
		} else {
			decodes[name] = c.decode(nodes[name], name)
		}
	}
	for _, name := range []string{"p0", "p1", "d0", "d1"} {
		start(name)
	}
	var current atomic.Pointer[[]status.Route]
	current.Store(new([]status.Route))
	go stream[status.Routes](c, gateway, "/v1/routes", "")(func(r status.Routes) bool {
		current.Store(new(ready(r)))
		return true
	})
	allReady := func() bool { return len(*current.Load()) == 4 }
	c.eventually("four ready pairs", allReady)
	table := &current
	if !follow {
		table = new(atomic.Pointer[[]status.Route])
		table.Store(current.Load())
	}
	var requests atomic.Uint64
	var clients sync.WaitGroup
	load, stop := context.WithCancel(c.ctx)
	defer stop()
	for range 8 {
		clients.Go(func() {
			for load.Err() == nil {
				pairs := *table.Load()
				if time.Sleep(20 * time.Millisecond); len(pairs) == 0 { // the sleep simulates the trip to the engines
					continue
				}
				id := requests.Add(1)
				pair := pairs[id%uint64(len(pairs))]
				mu.RLock()
				p, d := prefills[pair.Prefill], decodes[pair.Decode]
				mu.RUnlock()
				r, err := open(c.ctx, p, d, id)
				if err == nil {
					err = r.finish(c.ctx)
				}
				if err != nil {
					mu.Lock()
					lost = append(lost, err)
					mu.Unlock()
				}
			}
		})
	}
	for _, name := range restart {
		c.check(nodes[name].Drain(c.ctx))
		c.check(nodes[name].Close(c.ctx))
		start(name)
		c.eventually("the return of "+name, allReady)
		before := requests.Load()
		c.eventually("further requests", func() bool { return requests.Load() > before+20 })
	}
	stop()
	clients.Wait()
	t.Logf("lost %d of %d requests", len(lost), requests.Load())
	return lost
}
