package remoting_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"
	"go.uber.org/zap"

	"kvferry/messages"
	"kvferry/node/remoting"
)

// stock, in place of an address to bind, makes a child run the framework's own remoting.
const stock = "stock"

// endpoint is the remoting of a child.
type endpoint interface {
	Address() string
	PeerDown(address string)
	Dropped() int64
	Close() error
}

// stockEndpoint supports only Address. Its process is killed instead of closed.
type stockEndpoint struct {
	endpoint
	address string
}

func (s stockEndpoint) Address() string { return s.address }

func startStock(system *actor.ActorSystem) endpoint {
	remote.NewRemote(system, remote.Configure("127.0.0.1", 0, remote.WithEndpointWriterBatchSize(64))).Start()
	return stockEndpoint{address: system.Address()}
}

func TestOrderSendersHeadersAndWatchesMatchTheFrameworksRemoting(t *testing.T) {
	const ours = "127.0.0.1:0"
	for _, c := range [][2]string{{ours, stock}, {stock, ours}, {ours, ours}} {
		t.Run(c[0]+" to "+c[1], func(t *testing.T) {
			a, b := start(t, c[0], ""), start(t, c[1], "")
			a.do("watch %s %s", b.address, echo)
			a.expect("watching")
			a.do("requests %s %s 1000", b.address, echo)
			for i := range 1000 {
				b.expect(fmt.Sprintf("from %s s%d %d v%d", a.address, i%3, i, i), "from")
			}
			a.do("watch %s kvferry/peers/missing", b.address)
			a.expect("terminated " + b.address + " Stopped")
			b.do("stop %s %s", b.address, echo)
			a.expect("terminated " + b.address + " Stopped")
		})
	}
}

func TestTheFrameworksRemotingAcceptsThatUnusedConnectionsClose(t *testing.T) {
	system := remoting.NewSystem(zap.NewNop())
	r, err := remoting.Start(system, remoting.Config{Bind: "127.0.0.1:0"}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	r.SetIdleAfter(time.Millisecond)
	if _, err := system.Root.SpawnNamed(actor.PropsFromFunc(func(actor.Context) {}), echo); err != nil {
		t.Fatal(err)
	}
	peer := start(t, stock, "")
	peer.do("watch %s %s", r.Address(), echo)
	peer.expect("watching")
	for i := range uint64(5) {
		system.Root.Send(actor.NewPID(peer.address, echo), &messages.Envelope{Number: i})
		peer.expect(fmt.Sprint("got ", i), "got", "terminated")
		remoting.Eventually(t, "the connection is closed", func() bool { return r.Connections() == 0 })
	}
}
