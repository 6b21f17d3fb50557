package remoting

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"

	"kvferry/messages"
)

// SetIdleAfter replaces actorIdle. Call it before the first message.
func (r *Remote) SetIdleAfter(d time.Duration) { r.outgoing.idleAfter = d }

// Connections returns the number of outgoing connections for actor messages.
func (r *Remote) Connections() int {
	r.outgoing.mu.Lock()
	defer r.outgoing.mu.Unlock()
	return len(r.outgoing.queues)
}

// Eventually waits until a condition holds.
func Eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for began := time.Now(); !holds(); time.Sleep(time.Millisecond) {
		if time.Since(began) > 20*time.Second {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// counter is a node with one actor, which expects envelopes that are numbered from 1.
type counter struct {
	*Remote
	pid  *actor.PID
	last atomic.Uint64
}

func startCounter(t *testing.T, bind string) *counter {
	t.Helper()
	r, err := Start(NewSystem(zap.NewNop()), Config{Bind: bind}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	c := &counter{Remote: r, pid: actor.NewPID(r.Address(), "kvferry/peers/x")}
	_, err = r.system.Root.SpawnNamed(actor.PropsFromFunc(func(ctx actor.Context) {
		if e, ok := ctx.Message().(*messages.Envelope); ok {
			if last := c.last.Swap(e.Number); e.Number != last+1 {
				t.Errorf("got message %d after %d", e.Number, last)
			}
		}
	}), c.pid.Id)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *counter) await(t *testing.T, number uint64) {
	t.Helper()
	Eventually(t, "the last message has arrived", func() bool { return c.last.Load() == number })
}

func TestUnusedConnectionsCloseSilentlyAndLoseNoMessage(t *testing.T) {
	r, _ := started(t)
	core, logs := observer.New(zap.InfoLevel)
	r.outgoing.log = zap.New(core)
	r.SetIdleAfter(time.Microsecond)
	var opened atomic.Int64
	r.system.EventStream.Subscribe(func(e any) {
		if _, ok := e.(*remote.EndpointConnectedEvent); ok {
			opened.Add(1)
		} else {
			t.Errorf("got event %T", e)
		}
	})
	peer, sent := startCounter(t, "127.0.0.1:0"), uint64(0)
	Eventually(t, "50 connections were opened", func() bool {
		sent++
		r.system.Root.Send(peer.pid, &messages.Envelope{Number: sent})
		return opened.Load() >= 50
	})
	peer.await(t, sent)
	Eventually(t, "the connection is closed", func() bool { return r.Connections() == 0 })
	if r.outgoing.writers.Wait(); logs.Len() > 0 {
		t.Errorf("got log entries %v", logs.All())
	}
}

// lingering is a peer that counts its streams and ends them only when released.
type lingering struct {
	*inbox
	read    atomic.Int64 // streams that were read to their end
	release chan struct{}
}

func (p *lingering) Receive(s remote.Remoting_ReceiveServer) error {
	err := p.inbox.Receive(s)
	p.read.Add(1)
	<-p.release
	return err
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func TestAMessageWaitsUntilThePeerHasEndedTheClosingStream(t *testing.T) {
	r, _ := started(t)
	r.SetIdleAfter(time.Millisecond)
	peer, l, server := startCounter(t, "127.0.0.1:0"), listen(t), grpc.NewServer()
	slow := &lingering{inbox: &inbox{system: peer.system, outgoing: peer.outgoing}, release: make(chan struct{})}
	remote.RegisterRemotingServer(server, slow)
	go server.Serve(l)
	defer server.Stop()
	to := actor.NewPID(l.Addr().String(), peer.pid.Id)
	r.system.Root.Send(to, &messages.Envelope{Number: 1})
	Eventually(t, "the stream closes", func() bool { return slow.read.Load() == 1 })
	r.system.Root.Send(to, &messages.Envelope{Number: 2})
	if time.Sleep(100 * time.Millisecond); peer.last.Load() == 2 {
		t.Error("a second stream began before the first had ended")
	}
	close(slow.release)
	peer.await(t, 2)
}

func TestAWatchKeepsItsConnectionOpen(t *testing.T) {
	r, _ := started(t)
	r.SetIdleAfter(time.Millisecond)
	peer, watcher := startCounter(t, "127.0.0.1:0"), r.system.NewLocalPID("kvferry/peers/w")
	r.outgoing.SendSystemMessage(peer.pid, &actor.Watch{Watcher: watcher})
	r.system.Root.Send(peer.pid, &messages.Envelope{Number: 1})
	peer.await(t, 1)
	if time.Sleep(100 * time.Millisecond); r.Connections() != 1 {
		t.Error("the connection was closed")
	}
	r.outgoing.SendSystemMessage(peer.pid, &actor.Unwatch{Watcher: watcher})
	Eventually(t, "the connection is closed", func() bool { return r.Connections() == 0 })
}

func TestTheFirstMessageReachesAPeerThatRestartedWhileUnused(t *testing.T) {
	r, _ := started(t)
	r.SetIdleAfter(time.Millisecond)
	address := "127.0.0.1:0"
	for range 2 {
		peer := startCounter(t, address)
		r.system.Root.Send(peer.pid, &messages.Envelope{Number: 1})
		peer.await(t, 1)
		Eventually(t, "the connection is closed", func() bool { return r.Connections() == 0 })
		address = peer.Address()
		peer.Close()
	}
}

func TestAPeerThatConnectsEndsThePauseOfItsAddress(t *testing.T) {
	a, old := startCounter(t, "127.0.0.1:0"), startCounter(t, "127.0.0.1:0")
	old.Close()
	a.system.Root.Send(old.pid, &messages.Envelope{})
	Eventually(t, "the attempt has failed", func() bool {
		a.outgoing.mu.Lock()
		defer a.outgoing.mu.Unlock()
		q := a.outgoing.queues[old.Address()]
		return q == nil || q.paused.Load()
	})
	b := startCounter(t, old.Address())
	b.system.Root.Send(a.pid, &messages.Envelope{Number: 1})
	a.await(t, 1)
	a.system.Root.Send(b.pid, &messages.Envelope{Number: 1})
	b.await(t, 1)
}

func TestMessagesAndWhoReachAPeerThatIsSlowToAccept(t *testing.T) {
	r, _ := started(t)
	peer, l := startCounter(t, "127.0.0.1:0"), listen(t)
	r.system.Root.Send(actor.NewPID(l.Addr().String(), peer.pid.Id), &messages.Envelope{Number: 1})
	time.AfterFunc(dialLeast*3/2, func() { peer.server.Serve(l) })
	if _, err := r.Who(t.Context(), l.Addr().String()); err != nil {
		t.Error(err)
	}
	peer.await(t, 1)
}

func TestAConnectionThatWasSlowToOpenStaysOpenLonger(t *testing.T) {
	const idle = 100 * time.Millisecond
	r, _ := started(t)
	r.SetIdleAfter(idle)
	peer, l := startCounter(t, "127.0.0.1:0"), listen(t)
	r.system.Root.Send(actor.NewPID(l.Addr().String(), peer.pid.Id), &messages.Envelope{Number: 1})
	time.Sleep(5 * idle)
	accepted := time.Now()
	go peer.server.Serve(l)
	peer.await(t, 1)
	Eventually(t, "the connection is closed", func() bool { return r.Connections() == 0 })
	if got, want := time.Since(accepted), busyIdles*idle; got < want {
		t.Errorf("got a connection that closed after %v, want at least %v", got, want)
	}
}

func TestAnUnusedConnectionClosesBeforeItsFirstKeepalive(t *testing.T) {
	if got := keepOpen(actorIdle, 50*time.Millisecond); got != actorIdle {
		t.Errorf("quick to open: got %v, want %v", got, actorIdle)
	}
	if got := keepOpen(actorIdle, handshakeTimeout); got >= keepaliveTimeDefault {
		t.Errorf("slow to open: got %v, want less than %v", got, keepaliveTimeDefault)
	}
}
