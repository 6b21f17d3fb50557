package survey

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"kvferry/actors/observe/status"
	"kvferry/cluster"
)

// network is a cluster in virtual time. Its first three nodes have the engines that the function healthy
// returns.
type network struct {
	members []cluster.Member
	nodes   []*fakeNode
	asks    atomic.Int64
}

type fakeNode struct {
	Local
	Witness
	*network
	survey           *Survey
	status           status.Node
	frozen, draining atomic.Bool
	changed          atomic.Pointer[chan struct{}]
}

func newNetwork(size int) *network {
	w := &network{}
	for i := range size {
		n := &fakeNode{network: w}
		n.changed.Store(new(make(chan struct{})))
		if n.survey = New(n); i < 3 {
			n.status = healthy()[i].Node
		}
		w.nodes, w.members = append(w.nodes, n), append(w.members, cluster.Member{Name: fmt.Sprint(i), Incarnation: uint64(i)})
	}
	return w
}

func (w *network) Self() cluster.Member      { return w.members[0] }
func (w *network) Members() []cluster.Member { return w.members }
func (n *fakeNode) Changed() <-chan struct{} { return *n.changed.Load() }

func (w *network) Ask(ctx context.Context, m cluster.Member, q Query) (Answer, error) {
	w.asks.Add(1)
	return w.nodes[m.Incarnation].survey.Answer(ctx, q)
}

func (n *fakeNode) Status(ctx context.Context) (status.Node, error) {
	if n.frozen.Load() {
		<-ctx.Done()
	}
	s := n.status
	s.Draining = n.draining.Load()
	return s, context.Cause(ctx)
}

func TestViewersShareOneFanOutThatFrozenNodesCannotHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, began := newNetwork(1000), time.Now()
		for _, n := range w.nodes[100:200] {
			n.frozen.Store(true)
		}
		var viewers sync.WaitGroup
		for range 20 {
			viewers.Go(func() {
				if c, err := w.nodes[0].survey.Cluster(""); err != nil || len(c.Members) != 1000 || len(c.Missing) != 100 {
					t.Errorf("got %d members, %d missing, %v", len(c.Members), len(c.Missing), err)
				}
			})
		}
		if viewers.Wait(); w.asks.Load() != 1000 || time.Since(began) > waitFor(1000) {
			t.Errorf("got %d queries in %v", w.asks.Load(), time.Since(began))
		}
	})
}

func TestWatchersShareAFeedThatEndsWithThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newNetwork(100)
		ctx, stop := context.WithCancel(t.Context())
		var state atomic.Value
		for range 5 { // watchers that never return from their first value
			go w.nodes[9].survey.WatchRoutes(ctx, "", func(status.Routes) error { <-ctx.Done(); return nil })
		}
		go w.nodes[9].survey.WatchRoutes(ctx, "", func(r status.Routes) error {
			if state.Swap(r.Pairs[0].State) == nil && !r.Pairs[0].Ready {
				t.Errorf("the first list is partial: %+v", r)
			}
			return nil
		})
		after := func(d time.Duration, want string) {
			t.Helper()
			if time.Sleep(d); state.Load() != want {
				t.Errorf("got %v, want %s", state.Load(), want)
			}
		}
		if after(10*holdMost, "ready"); w.asks.Load() > 1200 {
			t.Errorf("got %d queries, want about one per node and second", w.asks.Load())
		}
		n := w.nodes[2]
		n.frozen.Store(true)
		after(holdMost+waitFor(100)+3*pace, "unreachable")
		n.frozen.Store(false)
		after(retryPause+waitFor(100), "ready")
		n.draining.Store(true)
		close(*n.changed.Swap(new(make(chan struct{}))))
		after(3*pace, "draining")
		stop()
		time.Sleep(3 * pace)
		before := w.asks.Load()
		if time.Sleep(time.Minute); w.asks.Load() != before {
			t.Error("nodes are asked without a watcher")
		}
	})
}
