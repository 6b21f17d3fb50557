package rooms

import (
	"context"
	"strings"
	"testing"
	"time"

	"kvferry/messages"
	"kvferry/node"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
)

// Nodes that leave at the same time do not wait for each other.
func TestNodesLeaveTogether(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		p := harness.NewPair(w)
		p.Wait()
		p.Complete(p.Carry(harness.Ask{Room: 1, Length: 50}, true))
		time.Sleep(time.Second)
		since := time.Now()
		closed := make(chan error)
		for _, m := range p.Nodes {
			m.Down = true
			go func() { closed <- m.Close(w.Ctx(20 * time.Second)) }()
		}
		for range p.Nodes {
			if err := <-closed; err != nil {
				t.Errorf("close: %v", err)
			}
		}
		if took := time.Since(since); took > 10*time.Second {
			t.Errorf("took %v", took)
		}
	})
}

// A program may call Close twice, from a defer or from two goroutines.
func TestCloseIsIdempotent(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		for i := range 2 {
			if err := o.A.Close(w.Ctx(20 * time.Second)); err != nil {
				t.Errorf("close %d: %v", i+1, err)
			}
		}
	})
}

// A failed start releases the node's own resources and does not disturb another node in the same actor
// system.
func TestANodeThatCannotStartClosesItsProviders(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		closed := &harness.WatchClose{Provider: w.Data.Provider("10.0.0.3"), Closed: make(chan struct{})}
		_, err := node.Start(w.Ctx(time.Second), node.Config{
			Name: "c", Bind: "10.0.0.3:7946",
			Embed: node.Embed{
				System: o.A.Fabric.System(), Providers: []rdma.Provider{closed}, Gossip: w.Net.Transport("10.0.0.3", 7946),
			},
		})
		if err == nil {
			t.Fatal("two nodes started in one actor system with the same prefix")
		}
		select {
		case <-closed.Closed:
		default:
			t.Error("its provider was not closed")
		}
		s, r := o.Open(1, 64), o.Recv(1, 64)
		o.P.Fill(1, s.Place(), 0, 64)
		s.Chunk(64)
		if got, err := r.Wait(w.Ctx(time.Minute)); err != nil || !got.Complete {
			t.Errorf("a room of the existing node: %+v, %v", got, err)
		}
		s.Free()
		r.Free()
	})
}

// openRevokes leaves every grant open, as a provider with real RDMA does.
type openRevokes struct{ rdma.Provider }

func (o openRevokes) Poll(ctx context.Context, evs []rdma.Event) (int, error) {
	n, err := o.Provider.Poll(ctx, evs)
	for i, ev := range evs[:n] {
		if r, ok := ev.(rdma.Revoked); ok {
			evs[i] = rdma.Revoked{Grant: r.Grant}
		}
	}
	return n, err
}

// Detach must not report success while a peer can still write to the memory.
func TestDetachReportsGrantsThatStayOpen(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		w.Config = func(host string, c *node.Config) { c.Embed.Providers[0] = openRevokes{c.Embed.Providers[0]} }
		o := harness.NewOne(w)
		r, s := o.Recv(1, 64), o.Open(1, 64)
		s.Chunk(32)
		time.Sleep(time.Second)
		err := o.D.Decode.Detach(w.Ctx(time.Minute))
		if err == nil || !strings.Contains(err.Error(), "1 grants could not be closed") {
			t.Errorf("detach with an open grant: got %v, want an error that counts it", err)
		}
		if _, err := r.Wait(w.Ctx(time.Minute)); err != nil {
			t.Error(err)
		}
		if err := o.P.Prefill.Detach(w.Ctx(time.Minute)); err != nil {
			t.Errorf("detach of the writer, which gave no grant: %v", err)
		}
	})
}

// When decode cannot even queue a request, prefill fails too instead of waiting for a grant.
func TestNoCapacityAtDecodeIsDeclined(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		s := o.Open(1, 512)
		time.Sleep(time.Second) // until the engines know of the pairing too
		_, err := o.D.Decode.Receive(w.Ctx(time.Minute), node.ReceiveRequest{Room: 1, Prefill: "p", Length: 129 * 8})
		if err == nil || !strings.Contains(err.Error(), "129 pages") {
			t.Fatalf("129 pages of 128: got %v", err)
		}
		since := time.Now()
		got, err := s.Wait(w.Ctx(10 * time.Minute))
		if err != nil || got.Kind != messages.CauseKind_CAUSE_NO_CAPACITY || !strings.Contains(got.Cause, "129 pages") {
			t.Errorf("prefill ended with %+v, %v, want decode's reason", got, err)
		}
		if took := time.Since(since); took > time.Second {
			t.Errorf("prefill ended after %v", took)
		}
		s.Free()
	})
}
