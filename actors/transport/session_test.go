package transport_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"

	"kvferry/actors"
	"kvferry/actors/transport"
	"kvferry/messages"
	"kvferry/transport/rdma"
)

// recorder is a fake provider that records the generation of each Connect call.
type recorder struct {
	rdma.Provider
	connected chan rdma.Generation
	closed    chan struct{}
}

func (r *recorder) Name() string { return "recorder" }

func (r *recorder) Connect(c rdma.Connection) error {
	r.connected <- c.Session.Generation
	return nil
}

func (r *recorder) Poll(ctx context.Context, _ []rdma.Event) (int, error) {
	select {
	case <-ctx.Done():
		return 0, ctx.Err()
	case <-r.closed:
		return 0, rdma.ErrClosed
	}
}

func (r *recorder) Close() error {
	close(r.closed)
	return nil
}

// A new generation cannot replace an unfenced one, because the old generation's writes in flight
// would no longer be tracked.
func TestConnectOverASessionThatIsNotFencedIsRefused(t *testing.T) {
	system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
	env := &actors.Env{System: system, Clock: actors.RealClock{}, Log: zap.NewNop()}
	p := &recorder{connected: make(chan rdma.Generation, 8), closed: make(chan struct{})}
	props, err := transport.New(env, messages.Node{Name: "a", Incarnation: 1}, []rdma.Provider{p})
	if err != nil {
		t.Fatal(err)
	}
	pid := system.Root.Spawn(props)
	answers := make(chan *actors.SessionDown, 8)
	peer := system.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
		if m, ok := c.Message().(*actors.SessionDown); ok {
			answers <- m
		}
	}))
	connect := func(number uint64) {
		system.Root.Send(pid, &actors.ConnectSession{
			Node: messages.Node{Name: "b", Incarnation: 2}, Provider: "recorder", Generation: rdma.Generation{Number: number}, Reply: peer,
		})
	}
	connect(1)
	connect(2)
	select {
	case m := <-answers:
		if m.Generation.Number != 2 || !errors.Is(m.Err, rdma.ErrFenceFirst) {
			t.Errorf("got generation %s down with %v, want 2 with ErrFenceFirst", m.Generation, m.Err)
		}
	case <-time.After(10 * time.Second):
		t.Fatal("generation 2 was not refused within 10 s")
	}
	if err := system.Root.StopFuture(pid).Wait(); err != nil {
		t.Fatal(err)
	}
	if g := <-p.connected; g.Number != 1 || len(p.connected) > 0 {
		t.Errorf("the provider was asked for %s and %d more, want 1 alone", g, len(p.connected))
	}
}

// forgetter is a fake provider whose fences end at once.
type forgetter struct {
	recorder
	events chan rdma.Event
	calls  chan string
}

func (f *forgetter) Forget(peer string) { f.calls <- "forget " + peer }

func (f *forgetter) Fence(s rdma.SessionID) {
	f.calls <- "fence " + s.Peer
	f.events <- rdma.Fenced{Session: s}
}

func (f *forgetter) Poll(ctx context.Context, events []rdma.Event) (int, error) {
	select {
	case <-ctx.Done():
		return 0, ctx.Err()
	case events[0] = <-f.events:
		return 1, nil
	}
}

// A provider ignores Forget while the peer has a session, as it does after the crash of a peer actor.
func TestANodeThatIsGoneIsForgottenAfterItsLastFence(t *testing.T) {
	system := actor.NewActorSystem(actor.WithLoggerFactory(func(*actor.ActorSystem) *slog.Logger { return slog.New(slog.DiscardHandler) }))
	p := &forgetter{recorder{connected: make(chan rdma.Generation, 8), closed: make(chan struct{})}, make(chan rdma.Event, 8), make(chan string, 8)}
	props, err := transport.New(&actors.Env{System: system, Clock: actors.RealClock{}, Log: zap.NewNop()}, messages.Node{Name: "a"}, []rdma.Provider{p})
	if err != nil {
		t.Fatal(err)
	}
	pid := system.Root.Spawn(props)
	defer system.Root.Stop(pid)
	peer := system.Root.Spawn(actor.PropsFromFunc(func(actor.Context) {}))
	idle, gone := messages.Node{Name: "idle"}, messages.Node{Name: "gone"}
	for _, m := range []any{
		&actors.ConnectSession{Node: idle, Provider: "recorder", Reply: peer},
		&actors.ConnectSession{Node: gone, Provider: "recorder", Reply: peer},
		&actors.LinkLost{Node: gone},
		&actors.FenceSession{Node: idle, Reply: peer, Leaving: true},
		&actors.FenceSession{Node: gone, Reply: peer},
	} {
		system.Root.Send(pid, m)
	}
	for _, want := range []string{"fence " + idle.String(), "fence " + gone.String(), "forget " + gone.String()} {
		select {
		case got := <-p.calls:
			if got != want {
				t.Fatalf("got the call %q, want %q", got, want)
			}
		case <-time.After(10 * time.Second):
			t.Fatalf("got no call within 10 s, want %q", want)
		}
	}
}
