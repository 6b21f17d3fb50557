package cluster_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"kvferry/cluster"
)

// ports maps each actor address to the process that listens there.
type ports struct {
	mu sync.Mutex
	at map[string]string
}

func (p *ports) set(address, member string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.at[address] = member
}

func (p *ports) ask(_ context.Context, address string) (string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.at[address] == "" {
		return "", errors.New("connection refused")
	}
	return p.at[address], nil
}

func (n *node) awaitMember(t *testing.T, m cluster.Member) {
	t.Helper()
	for stop := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		for _, up := range n.Members() {
			if up == m {
				return
			}
		}
		if time.Now().After(stop) {
			t.Fatalf("%s has %v, want %s among them:\n%v", n.Self(), n.Members(), m, n.logs.All())
		}
	}
}

func (n *node) awaitLine(t *testing.T, text, field, value string) {
	t.Helper()
	for stop := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		for _, line := range n.logs.FilterMessageSnippet(text).All() {
			if line.ContextMap()[field] == value {
				return
			}
		}
		if time.Now().After(stop) {
			t.Fatalf("%s has no line with %s and %s %s:\n%v", n.Self(), text, field, value, n.logs.All())
		}
	}
}

// If two nodes advertise one actor address, the node that listens there becomes the member. This holds in
// either join order, and after that node restarts.
func TestTheProcessAtAnActorAddressIsTheMember(t *testing.T) {
	const shared = "127.0.0.1:9100"
	for _, first := range []string{"m", "w"} {
		t.Run(first+" first", func(t *testing.T) {
			t.Parallel()
			ports := &ports{at: map[string]string{}}
			at := func(address string) func(*cluster.Config) {
				return func(c *cluster.Config) { c.AskActors, c.Address = ports.ask, address }
			}
			n := startNode(t, "n", "127.0.0.1:0", at("127.0.0.1:9000"))
			join := func(name string) *node {
				other := startNode(t, name, "127.0.0.1:0", seeds(n), at(shared))
				if name == "m" {
					ports.set(shared, other.Self().String())
				}
				return other
			}
			one := join(first)
			n.awaitMember(t, one.Self())
			m, w := one, one
			if first == "m" {
				w = join("w")
			} else {
				m = join("m")
			}
			n.awaitMember(t, m.Self())
			if err := m.Close(); err != nil {
				t.Error(err)
			}
			ports.set(shared, "")
			m = join("m")
			n.awaitMember(t, m.Self())
			n.awaitLine(t, "--advertise-actors", "member", w.Self().String())
			w.awaitLine(t, "--advertise-actors", "address", shared)
		})
	}
}

// A node that cannot reach a member's port sends the member a complaint that names the setting.
func TestANodeLearnsWhichOfItsPortsIsUnreachable(t *testing.T) {
	ports := &ports{at: map[string]string{}}
	ask := func(c *cluster.Config) { c.AskActors = ports.ask }
	a := startNode(t, "a", "127.0.0.1:0", ask)
	b := startNode(t, "b", "127.0.0.1:0", seeds(a), ask)
	a.awaitMember(t, b.Self())
	self := b.Self()
	ports.set(self.Address, self.String())
	a.Unanswered(self.Name, self.Incarnation) // b listens at its actor address
	a.NotReached(self.Name, self.Incarnation, "--advertise-data", "127.0.0.1:5", "refused")
	a.awaitLine(t, "--advertise-data", "member", self.String())
	b.awaitLine(t, "--advertise-data", "address", "127.0.0.1:5")
	if n := a.logs.FilterMessageSnippet("--advertise-actors").Len(); n != 0 {
		t.Errorf("a reachable port is reported as unreachable: %v", a.logs.All())
	}
	c := startNode(t, "c", "127.0.0.1:0", seeds(a), ask) // nothing listens at its actor address
	a.awaitMember(t, c.Self())
	a.Unanswered(c.Self().Name, c.Self().Incarnation)
	a.awaitLine(t, "--advertise-actors", "reason", "connection refused")
	c.awaitLine(t, "--advertise-actors", "by", a.Self().String())
}

func TestAnAnswerEndsTheCheckOfAnAddress(t *testing.T) {
	asked, answered := make(chan string, 8), make(chan struct{})
	a := startNode(t, "a", "127.0.0.1:0", func(c *cluster.Config) {
		c.AskActors = func(_ context.Context, address string) (string, error) {
			asked <- address
			<-answered
			return "", context.DeadlineExceeded
		}
	})
	b, c := startNode(t, "b", "127.0.0.1:0", seeds(a)), startNode(t, "c", "127.0.0.1:0", seeds(a))
	for _, m := range []cluster.Member{b.Self(), c.Self()} {
		a.awaitMember(t, m)
		a.Unanswered(m.Name, m.Incarnation)
		<-asked
	}
	a.Answered(b.Self().Name, b.Self().Incarnation)
	close(answered)
	a.awaitLine(t, "--advertise-actors", "member", c.Self().String())
	if blamed := a.logs.FilterMessageSnippet("--advertise-actors").Len(); blamed != 1 || len(asked) != 1 {
		t.Errorf("got %d blamed members and %d second tries, want one of each: %v", blamed, len(asked), a.logs.All())
	}
}
