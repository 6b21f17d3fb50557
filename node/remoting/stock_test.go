package remoting_test

import (
	"fmt"
	"testing"

	"github.com/asynkron/protoactor-go/actor"
	"github.com/asynkron/protoactor-go/remote"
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
