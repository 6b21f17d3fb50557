package remoting

import (
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"kvferry/messages"
)

// started returns a Remote and the count of its dead letters.
func started(t *testing.T) (*Remote, *atomic.Int64) {
	t.Helper()
	r, err := Start(NewSystem(zap.NewNop()), Config{Bind: "127.0.0.1:0"}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	var dead atomic.Int64
	r.system.EventStream.Subscribe(func(e any) {
		if _, ok := e.(*actor.DeadLetterEvent); ok {
			dead.Add(1)
		}
	})
	return r, &dead
}

// stuck is a peer that answers pings but reads no messages. It answers the handshake only if greets is set.
type stuck struct {
	remote.UnimplementedRemotingServer
	greets bool
}

func (p *stuck) Receive(s remote.Remoting_ReceiveServer) error {
	if p.greets {
		_ = s.Send(&remote.RemoteMessage{MessageType: &remote.RemoteMessage_ConnectResponse{ConnectResponse: &remote.ConnectResponse{}}})
	}
	<-s.Context().Done()
	return nil
}

func (p *stuck) start(t *testing.T) *actor.PID {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	remote.RegisterRemotingServer(server, p)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	return actor.NewPID(l.Addr().String(), "kvferry/peers/x")
}

func TestMemoryForAPeerThatDoesNotReadIsBounded(t *testing.T) {
	r, dead := started(t)
	r.outgoing.queueMax = 1 << 20
	to := (&stuck{greets: true}).start(t)
	large := &messages.NotFit{Field: strings.Repeat("x", 64<<10)}
	for sent := 0; dead.Load() == 0; sent++ {
		if sent > 1000 {
			t.Fatal("64 MiB are queued, want about 1 MiB")
		}
		r.system.Root.Send(to, large)
		time.Sleep(2 * time.Millisecond)
	}
}

func TestEachUnsentMessageIsOneDeadLetterDuringPeerDownAndClose(t *testing.T) {
	r, dead := started(t)
	to := (&stuck{}).start(t)
	var senders sync.WaitGroup
	for range 4 {
		senders.Go(func() {
			for i := range 1000 {
				r.system.Root.Send(to, &messages.Envelope{})
				if i == 900 {
					r.Close()
				} else if i%100 == 0 {
					r.PeerDown(to.Address)
				}
			}
		})
	}
	senders.Wait()
	if got := dead.Load(); got != 4000 {
		t.Errorf("got %d dead letters, want 4000", got)
	}
}

func TestAMessageForAnotherAddressIsNotRelayed(t *testing.T) {
	r, dead := started(t)
	b := pack([]letter{{to: (&stuck{}).start(t), typeName: "kvferry.v1.Envelope"}}).GetMessageBatch()
	if err := (&inbox{system: r.system}).deliver(b, b.Envelopes[0]); err != nil || dead.Load() != 1 {
		t.Errorf("got %v and %d dead letters, want one for the missing local actor", err, dead.Load())
	}
}

func TestANewSystemHasTheFrameworksOwnProcesses(t *testing.T) {
	registry := NewSystem(zap.NewNop()).ProcessRegistry
	for _, id := range []string{"deadletter", "eventstream"} {
		if _, ok := registry.GetLocal(id); !ok {
			t.Errorf("%s is missing", id)
		}
	}
}
