package rooms

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// Many rooms share a slow link, so a room can wait longer than the Progress limit for its turn. It must
// not count as stalled while the link keeps delivering bytes.
func TestRoomsQueuedOnASlowLinkComplete(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		w.Fate = func(string, string, *rdma.Write) mem.Fate { return mem.Fate{Delay: 400 * time.Millisecond} }
		w.Config = func(_ string, c *node.Config) { c.Rooms.Progress = 3 * time.Second }
		p := harness.NewPair(w)
		p.Wait()
		var rooms sync.WaitGroup
		for n := range 20 {
			rooms.Go(func() { p.Complete(p.Carry(harness.Ask{Room: uint64(1 + n), Length: 16}, true)) })
		}
		rooms.Wait()
		p.AtRest()
	})
}

// slowLinks makes each write take a fixed time, during which its receiver's provider reports Receiving.
type slowLinks struct {
	takes time.Duration

	mu      sync.Mutex
	names   map[string]string       // of the nodes, by host
	until   map[[2]string]time.Time // the end of the current write, by the names of both nodes
	stopped bool                    // no more bytes move
}

func newSlowLinks(w *harness.Cluster, takes time.Duration) *slowLinks {
	l := &slowLinks{takes: takes, names: map[string]string{}, until: map[[2]string]time.Time{}}
	w.Fate = func(from, to string, _ *rdma.Write) mem.Fate {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.until[[2]string{l.names[from], l.names[to]}] = time.Now().Add(takes)
		return mem.Fate{Delay: takes}
	}
	w.Config = func(host string, c *node.Config) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.names[host], c.Rooms.Grace = c.Name, time.Hour
		c.Embed.Providers[0] = &slowEnd{Provider: c.Embed.Providers[0], links: l, name: c.Name, sessions: map[string]rdma.SessionID{}}
	}
	return l
}

func (l *slowLinks) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = true
}

// slowEnd is one node's provider on slowLinks.
type slowEnd struct {
	rdma.Provider
	links    *slowLinks
	name     string
	sessions map[string]rdma.SessionID // by the peer's name; guarded by links.mu
}

func (e *slowEnd) Connect(c rdma.Connection) error {
	name, _, _ := strings.Cut(c.Session.Peer, "#")
	e.links.mu.Lock()
	e.sessions[name] = c.Session
	e.links.mu.Unlock()
	return e.Provider.Connect(c)
}

func (e *slowEnd) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	n, err := e.Provider.Poll(ctx, evs)
	if !errors.Is(err, context.DeadlineExceeded) {
		return n, err
	}
	e.links.mu.Lock()
	defer e.links.mu.Unlock()
	for peer, id := range e.sessions {
		if !e.links.stopped && time.Now().Before(e.links.until[[2]string{peer, e.name}]) {
			evs[n] = rdma.Receiving{Session: id}
			n++
		}
	}
	return n, nil
}

// servers attaches prefill servers with TP 2 and decode servers with the given TP, each to a node of its own.
// It returns a pair for each prefill and each decode server.
func servers(w *harness.Cluster, prefills, decodes, decodeTP int) (pairs map[[2]string]*harness.Instances) {
	engines, nodes := map[string][]*harness.Engine{}, map[string]*harness.Member{}
	attach := func(name string, tp int, prefill bool) {
		nodes[name] = w.Start(name, fmt.Sprint("10.0.0.", len(nodes)+1))
		engines[name] = w.AttachInstance(name, harness.Layout(w.T, harness.SmallModel(), tp, 1, 16, kv.NHD, 64), prefill, nodes[name])
	}
	for p := range prefills {
		attach(fmt.Sprint("p", p), 2, true)
	}
	pairs = map[[2]string]*harness.Instances{}
	for d := range decodes {
		decode := fmt.Sprint("d", d)
		attach(decode, decodeTP, false)
		for p := range prefills {
			prefill := fmt.Sprint("p", p)
			for _, name := range []string{prefill, decode} {
				if err := nodes[name].WaitPaired(w.Ctx(time.Minute), prefill, decode); err != nil {
					w.T.Fatal(err)
				}
			}
			pairs[[2]string{prefill, decode}] = &harness.Instances{Cluster: w, Prefill: engines[prefill], Decode: engines[decode]}
		}
	}
	return pairs
}

// limitOf returns a request's Wait. For an engine that names its pages, that is also the limit of the whole room.
func limitOf(w *harness.Cluster) time.Duration {
	if w.Mode == harness.Pooled {
		return 0
	}
	return time.Hour
}

// Each write takes longer than Progress, Stall, Wait and the ring's patience. A ring has four slots, so with five
// servers on the other side one of them waits that long for a slot.
func TestWritesThatOutlastEveryLimitCompleteWhileTheirBytesMove(t *testing.T) {
	for _, c := range []struct{ prefills, decodes, decodeTP int }{{1, 1, 2}, {5, 1, 1}, {1, 5, 1}} {
		t.Run(fmt.Sprintf("%d to %d", c.prefills, c.decodes), func(t *testing.T) {
			harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
				newSlowLinks(w, 35*time.Second)
				var rooms sync.WaitGroup
				number := uint64(0)
				for names, pair := range servers(w, c.prefills, c.decodes, c.decodeTP) {
					number++
					ask := harness.Ask{Room: number, Length: 16, From: names[0], Wait: limitOf(w)}
					rooms.Go(func() { pair.Completes(ask) })
				}
				rooms.Wait()
			})
		})
	}
}

// With decode's TP 4, each prefill rank has two lanes, of which one may wait for a slot while the other is stuck.
func TestASlowLinkThatStopsFailsItsRooms(t *testing.T) {
	harness.TestModes(t, func(t *testing.T, w *harness.Cluster) {
		links := newSlowLinks(w, time.Hour)
		pair := servers(w, 1, 1, 4)[[2]string{"p0", "d0"}]
		stopsAt := time.Now().Add(40 * time.Second)
		time.AfterFunc(time.Until(stopsAt), links.stop)
		sent, received := pair.Carry(harness.Ask{Room: 1, Length: 1000, From: "p0", Wait: limitOf(w)})
		for _, r := range append(sent, received...) {
			if !strings.Contains(r.Cause, "no byte landed for 30s") {
				t.Errorf("got %+v, want no progress", r)
			}
		}
		if after := time.Since(stopsAt); after < 28*time.Second || after > 31*time.Second {
			t.Errorf("the room ended %v after the link had stopped, want about 30s", after)
		}
	})
}
