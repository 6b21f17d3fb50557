package embedding

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/remote"
	"go.uber.org/zap"

	"kvferry/actors/observe/status"
	"kvferry/node"
	"kvferry/node/remoting"
)

// The framework's Start replaces gRPC's global logger, so no test before this one may use gRPC.
func TestNodeWorksOverTheFrameworksOwnRemoting(t *testing.T) {
	ctx, system := within(t, time.Minute), remoting.NewSystem(zap.NewNop())
	host := remote.NewRemote(system, remote.Configure("127.0.0.1", 0))
	host.Start()
	defer host.Shutdown(false)
	config := node.Config{Bind: "127.0.0.1:0", HTTP: "127.0.0.1:0"}
	p, err := node.StartPrefill(ctx, config, small(false))
	check(t, err)
	defer p.Node().Close(ctx)
	config.Join = []string{p.Node().GossipAddress()}
	var downs atomic.Int32
	config.Embed = node.Embed{System: system, PeerDown: func(address string) {
		downs.Add(1)
		system.EventStream.Publish(&remote.EndpointTerminatedEvent{Address: address})
	}}
	d, err := node.StartDecode(ctx, config, small(false))
	check(t, err)
	defer d.Node().Close(ctx)

	x := pair{p: p, d: d}
	sent := x.send(ctx, 1, fill)
	check(t, errors.Join(<-x.receive(ctx, 1, verify), <-sent))
	for _, n := range []*node.Node{p.Node(), d.Node()} {
		for routes := (status.Routes{}); len(routes.Pairs) != 1 || !routes.Pairs[0].Ready; time.Sleep(10 * time.Millisecond) {
			response, err := http.Get("http://" + n.HTTPAddress() + "/v1/routes")
			check(t, err)
			check(t, errors.Join(json.NewDecoder(response.Body).Decode(&routes), response.Body.Close(), ctx.Err()))
		}
	}

	// The event would tell the host that its own actors in the other system have died.
	check(t, p.Node().Close(ctx))
	for len(d.Node().Members()) > 1 {
		check(t, ctx.Err())
		time.Sleep(10 * time.Millisecond)
	}
	time.Sleep(100 * time.Millisecond) // gossip's events follow its list
	if n := downs.Load(); n > 0 {
		t.Errorf("got %d calls of PeerDown for a node that has left in order", n)
	}
}

// The program's connections go to the other program's remoting, and not to its node's port.
func TestPeerDownGetsTheAddressOfTheOtherProgram(t *testing.T) {
	ctx, downs := within(t, time.Minute), make(chan string, 8)
	config := node.Config{Bind: "127.0.0.1:0"}
	var nodes []*node.Node
	for range 2 {
		config.Embed = node.Embed{System: remoting.NewSystem(nil), PeerDown: func(address string) { downs <- address }}
		host, err := remoting.Start(config.Embed.System, remoting.Config{Bind: "127.0.0.1:0"}, nil)
		check(t, err)
		defer host.Close()
		n, err := node.Start(ctx, config)
		check(t, err)
		defer n.Close(ctx)
		nodes, config.Join = append(nodes, n), []string{n.GossipAddress()}
	}
	for len(nodes[0].Members()) < 2 {
		check(t, ctx.Err())
		time.Sleep(10 * time.Millisecond)
	}
	late, cancel := context.WithCancel(ctx)
	cancel()
	_ = nodes[1].Close(late) // without time to leave, it seems to crash
	select {
	case got := <-downs:
		if want := config.Embed.System.Address(); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	case <-ctx.Done():
		t.Error("PeerDown was not called")
	}
}

// New mappings take the addresses of closed ones, and real providers keep addresses.
func TestAnEarlyCloseChangesNoByte(t *testing.T) {
	for _, provider := range []string{"tcp", "shm"} {
		t.Run(provider, func(t *testing.T) {
			ctx := within(t, time.Minute)
			config := node.Config{Bind: "127.0.0.1:0", Providers: []string{provider}}
			p, err := node.StartPrefill(ctx, config, withMemory(t, true))
			check(t, err)
			defer p.Node().Close(ctx)
			config.Join = []string{p.Node().GossipAddress()}
			d, err := node.StartDecode(ctx, config, small(true))
			check(t, err)
			defer d.Node().Close(ctx)
			x := pair{p: p, d: d, own: true}
			sent := x.send(ctx, 1, func(ctx context.Context, s *node.Source) error {
				err := fill(ctx, s)
				wantOpen(t, p.Memory()[0])
				wantOpen(t, d.Memory()[0])
				for range 8 {
					withMemory(t, true)
				}
				return err
			})
			check(t, errors.Join(<-x.receive(ctx, 1, verify), <-sent))
		})
	}
}
