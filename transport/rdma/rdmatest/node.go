package rdmatest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"kvferry/transport/rdma"
)

// Node wraps a provider and records its events.
type Node struct {
	t      *testing.T
	name   string
	P      rdma.Provider
	peer   *Node
	grants map[rdma.WriteID]rdma.GrantID // the grant of each posted write
	polled sync.WaitGroup

	mu     sync.Mutex
	more   *sync.Cond
	events []rdma.Event
}

func newNode(t *testing.T, name string, p rdma.Provider) *Node {
	n := &Node{t: t, name: name, P: p, grants: map[rdma.WriteID]rdma.GrantID{}}
	n.more = sync.NewCond(&n.mu)
	n.polled.Go(func() {
		evs := make([]rdma.Event, 16)
		for {
			k, err := p.Poll(context.Background(), evs)
			n.mu.Lock()
			n.events = append(n.events, evs[:k]...)
			n.more.Broadcast()
			n.mu.Unlock()
			if err != nil {
				if !errors.Is(err, rdma.ErrClosed) {
					t.Errorf("%s: poll: %v", name, err)
				}
				return
			}
		}
	})
	return n
}

// Await waits until the events of the node satisfy done.
func (n *Node) Await(what string, done func(evs []rdma.Event) bool) {
	n.t.Helper()
	late := false
	timer := time.AfterFunc(eventTimeout, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		late = true
		n.more.Broadcast()
	})
	defer timer.Stop()
	n.mu.Lock()
	defer n.mu.Unlock()
	for !done(n.events) {
		if late {
			n.t.Fatalf("%s: %s did not come within %s; last events: %+v", n.name, what, eventTimeout, n.events[max(0, len(n.events)-10):])
		}
		n.more.Wait()
	}
}

// Seen returns the events so far.
func (n *Node) Seen() []rdma.Event {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.events)
}

// Session returns the node's session ID for a generation number.
func (n *Node) Session(number uint64) rdma.SessionID {
	return rdma.SessionID{Peer: n.peer.name, Generation: rdma.Generation{Number: number, Low: number * 3, High: number * 5}}
}

// Connect calls Connect on this node only, and does not wait.
func (n *Node) Connect(number uint64, to *Node) error {
	return n.P.Connect(rdma.Connection{
		Session: n.Session(number), Self: n.name, Dial: n.name == "a", Endpoint: to.P.Endpoint(),
	})
}

// Post posts writes, and retries while the window is full.
func (n *Node) Post(number uint64, ws ...*rdma.Write) {
	n.t.Helper()
	for _, w := range ws {
		n.grants[w.ID] = w.Grant
	}
	for {
		before := len(n.completions())
		err := n.P.Post(n.Session(number), ws)
		if err == nil {
			return
		}
		if !errors.Is(err, rdma.ErrFull) {
			n.t.Fatalf("%s: post: %v", n.name, err)
		}
		n.Await("a completion after ErrFull", func([]rdma.Event) bool { return len(n.completionsLocked()) > before })
	}
}

func (n *Node) completions() []rdma.Completed {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.completionsLocked()
}

func (n *Node) completionsLocked() (cs []rdma.Completed) {
	for _, ev := range n.events {
		if c, ok := ev.(rdma.Completed); ok {
			cs = append(cs, c)
		}
	}
	return cs
}

// AwaitWrites waits for the writes, checks that each completes once, and returns the
// completions.
func (n *Node) AwaitWrites(ws []*rdma.Write) map[rdma.WriteID]rdma.Completed {
	n.t.Helper()
	ids := map[rdma.WriteID]*rdma.Write{}
	for _, w := range ws {
		ids[w.ID] = w
	}
	got := map[rdma.WriteID]rdma.Completed{}
	n.Await("completions", func([]rdma.Event) bool {
		clear(got)
		for _, c := range n.completionsLocked() {
			if ids[c.ID] != nil {
				if _, twice := got[c.ID]; twice {
					n.t.Fatalf("%s: write %d completed twice", n.name, c.ID)
				}
				got[c.ID] = c
			}
		}
		return len(got) == len(ws)
	})
	for id, c := range got {
		if c.Tag != ids[id].Tag || c.Bytes != ids[id].Bytes() {
			n.t.Errorf("%s: write %d has tag %d and %d bytes, want %d and %d", n.name, id, c.Tag, c.Bytes, ids[id].Tag, ids[id].Bytes())
		}
		landed := c.Outcome == rdma.Landed
		if landed != (c.Err == nil) || landed != (c.Arrivals != nil) && c.Outcome != rdma.Unknown {
			n.t.Errorf("%s: write %d is %s with error %v and arrivals %v", n.name, id, c.Outcome, c.Err, c.Arrivals)
		}
	}
	return got
}

// AwaitArrivals waits until the peer has reported every arrival that this node's completions
// list for the given generation and grant.
func (n *Node) AwaitArrivals(number uint64, g rdma.GrantID) {
	n.t.Helper()
	want := map[arrivalKey]uint64{}
	for _, c := range n.completions() {
		if c.Session != n.Session(number) || n.grants[c.ID] != g {
			continue
		}
		for _, a := range c.Arrivals {
			want[arrivalKey{g, c.Session.Generation, a.Stripe}] += a.Count
		}
	}
	n.peer.Await("arrivals", func(evs []rdma.Event) bool {
		got, _ := arrivals(evs)
		for k, count := range want {
			if got[k] < count {
				return false
			}
		}
		return true
	})
}

// MustLand posts writes and waits until they have landed.
func (n *Node) MustLand(number uint64, ws ...*rdma.Write) {
	n.t.Helper()
	for _, w := range ws {
		n.Post(number, w)
	}
	for id, c := range n.AwaitWrites(ws) {
		if c.Outcome != rdma.Landed {
			n.t.Fatalf("%s: write %d is %s (%v), want landed", n.name, id, c.Outcome, c.Err)
		}
	}
}

// MustArrive posts writes and waits until they have landed and are visible.
func (n *Node) MustArrive(number uint64, ws ...*rdma.Write) {
	n.t.Helper()
	n.MustLand(number, ws...)
	for _, w := range ws {
		n.AwaitArrivals(number, w.Grant)
	}
}

// Fence fences a generation and waits for Fenced.
func (n *Node) Fence(number uint64) {
	n.t.Helper()
	is := func(ev rdma.Event) bool { f, ok := ev.(rdma.Fenced); return ok && f.Session == n.Session(number) }
	before := count(n.Seen(), is)
	n.P.Fence(n.Session(number))
	n.Await("fenced", func(evs []rdma.Event) bool { return count(evs, is) > before })
}

// Revoke revokes a grant and waits until it is closed. It reports whether the first answer
// closed it; some providers need the peer's confirmation first.
func (n *Node) Revoke(g rdma.GrantID) (atOnce bool) {
	n.t.Helper()
	is := func(ev rdma.Event) bool { r, ok := ev.(rdma.Revoked); return ok && r.Grant == g }
	before := count(n.Seen(), is)
	n.P.Revoke(g)
	n.Await("revoked", func(evs []rdma.Event) bool {
		answers := slices.DeleteFunc(slices.Clone(evs), func(ev rdma.Event) bool { return !is(ev) })[before:]
		closed := rdma.Revoked{Grant: g, Closed: true}
		atOnce = len(answers) > 0 && answers[0] == closed
		return slices.Contains(answers, rdma.Event(closed))
	})
	return atOnce
}

// awaitDisconnected waits for exactly one Disconnected of a generation, with an error.
func (n *Node) awaitDisconnected(number uint64) {
	n.t.Helper()
	is := func(ev rdma.Event) bool {
		d, ok := ev.(rdma.Disconnected)
		return ok && d.Session == n.Session(number) && d.Err != nil
	}
	n.Await("disconnected", func(evs []rdma.Event) bool { return count(evs, is) == 1 })
}
