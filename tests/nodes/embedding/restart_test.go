package embedding

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"kvferry/node"
	"kvferry/node/nodetest"
	"kvferry/transport/rdma"
)

// docs/go.md shows this test.
func TestPrefillComesBack(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		engine := node.EngineConfig{Model: "llama-3.1-8b", Pages: 4, OwnPages: &node.OwnPages{}}
		prefill, decode := c.Prefill(engine), c.Decode(engine)
		request := node.ReceiveRequest{Room: 1, Prefill: "prefill", Length: 10, Place: node.Place(0)}

		time.AfterFunc(time.Second, func() { c.Kill(prefill.Node()) })
		_, err := decode.Transfer(t.Context(), request, nil)
		if !errors.Is(err, node.ErrPeerLost) {
			t.Fatalf("got %v, want a lost peer", err)
		}

		again, err := c.Restart(prefill.Node()).AttachPrefill(t.Context(), engine)
		if err != nil {
			t.Fatal(err)
		}
		if err := decode.Node().WaitPaired(t.Context(), "prefill", "decode"); err != nil {
			t.Fatal(err)
		}
		request.Room = 2
		sent := make(chan error)
		go func() {
			send := node.SendRequest{Room: 2, Tokens: 10, Place: node.Place(0)}
			_, err := again.Transfer(t.Context(), send, nil) // nil only with OwnPages
			sent <- err
		}()
		_, err = decode.Transfer(t.Context(), request, nil)
		if err := errors.Join(<-sent, err); err != nil {
			t.Error(err)
		}
	})
}

func TestEitherNodeCanBeKilledAndRestartedRepeatedly(t *testing.T) {
	bothKinds(t, "", func(t *testing.T, x *pair) {
		for round, away := range []time.Duration{0, 0, time.Minute, time.Minute} {
			room := uint64(2*round + 1)
			isPrefill := round%2 == 0
			own, other := x.send(t.Context(), room, untilCancelled), x.receive(t.Context(), room, verify)
			old := x.p.Node()
			if !isPrefill {
				own, other = other, own
				old = x.d.Node()
			}
			time.Sleep(time.Second)
			x.Kill(old)
			if took := failsAfter(t, other, node.ErrPeerLost); took > 3*time.Second || <-own == nil {
				t.Errorf("round %d: the peer has noticed after %v, want both sides to fail within 3s", round, took)
			}
			time.Sleep(away)
			n := x.Restart(old)
			x.Kill(old) // must not hit its successor
			if n.Self() == old.Self() || n.Self().Name != old.Self().Name || n.GossipAddress() != old.GossipAddress() {
				t.Errorf("got %s at %s in place of %s at %s", n.Self(), n.GossipAddress(), old.Self(), old.GossipAddress())
			}
			var err error
			if isPrefill {
				x.p, err = n.AttachPrefill(t.Context(), small(x.own))
			} else {
				x.d, err = n.AttachDecode(t.Context(), small(x.own))
			}
			check(t, err)
			check(t, x.d.Node().WaitPaired(within(t, 10*time.Second), "prefill", "decode"))
			sent := x.send(t.Context(), room+1, fill)
			check(t, errors.Join(<-x.receive(t.Context(), room+1, verify), <-sent))
		}
	})
}

func TestATestsOwnActorsRunOnARestartedNode(t *testing.T) {
	nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
		stays, old := c.Start(c.Config()), c.Start(c.Config())
		system := c.System(c.Restart(old))
		echo := system.Root.Spawn(actor.PropsFromFunc(func(c actor.Context) {
			if m, ok := c.Message().(*wrapperspb.StringValue); ok {
				c.Respond(m)
			}
		}))
		// A new PID has no cached process, so the message must cross the network.
		remote := actor.NewPID(echo.Address, echo.Id)
		_, err := c.System(stays).Root.RequestFuture(remote, wrapperspb.String("hello"), time.Minute).Result()
		check(t, err)
	})
}

func TestANodeCanBeKilledWhileItDrains(t *testing.T) {
	bothKinds(t, "", func(t *testing.T, x *pair) {
		x.send(t.Context(), 1, untilCancelled)
		received := x.receive(t.Context(), 1, verify)
		time.Sleep(time.Second)
		go x.p.Node().Close(t.Context())
		time.Sleep(time.Second)
		x.Kill(x.p.Node())
		want(t, <-received, node.ErrPeerLost)
	})
}

// tagged is a provider that == cannot compare.
type tagged struct {
	rdma.Provider
	tags []string
}

func TestASecondStartOfAConfigLeavesTheFirstNodeItsProviders(t *testing.T) {
	for name, change := range map[string]func(*nodetest.Cluster, *node.Config){
		"same system":  func(*nodetest.Cluster, *node.Config) {},
		"incomparable": func(*nodetest.Cluster, *node.Config) {},
		"other system": func(c *nodetest.Cluster, config *node.Config) { config.Embed.System = c.Config().Embed.System },
		"other prefix": func(_ *nodetest.Cluster, config *node.Config) { config.Embed.Prefix = "other" },
	} {
		t.Run(name, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
				config := c.Config()
				if name == "incomparable" {
					config.Embed.Providers[0] = tagged{config.Embed.Providers[0], nil}
				}
				first := c.Start(config)
				change(c, &config)
				for range 2 { // a refusal must not end the first node's ownership
					_, err := node.Start(t.Context(), config)
					wantText(t, err, "Embed.Providers[0]: got a provider of the running node node-1")
					wantText(t, err, "Embed.System")
				}
				d, err := first.AttachDecode(t.Context(), small(false))
				check(t, err)
				x := &pair{c, c.Prefill(small(false)), d, false}
				sent := x.send(t.Context(), 1, fill)
				check(t, errors.Join(<-x.receive(t.Context(), 1, verify), <-sent))

				check(t, first.Close(t.Context()))
				config.EngineSocket = "/dev/null/socket" // fails after the node has taken its providers
				_, err = node.Start(t.Context(), config)
				wantText(t, err, "/dev/null")
			})
		})
	}
}

func TestAConfigThatStartsNoNodeHoldsUpNoOther(t *testing.T) {
	for name, use := range map[string]func(*testing.T, node.Config){
		"unused": func(*testing.T, node.Config) {},
		"refused": func(t *testing.T, config node.Config) {
			config.Rooms.Wait = -1
			_, err := node.Start(t.Context(), config)
			wantText(t, err, "Wait")
		},
	} {
		t.Run(name, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T, c *nodetest.Cluster) {
				config := c.Config()
				defer config.Embed.Gossip.Shutdown() // ends the wait if the test fails
				use(t, config)
				x := &pair{c, c.Prefill(small(false)), c.Decode(small(false)), false}
				sent := x.send(t.Context(), 1, fill)
				check(t, errors.Join(<-x.receive(t.Context(), 1, verify), <-sent))
				closed := make(chan error, 1)
				go func() { closed <- x.d.Node().Close(context.Background()) }()
				select {
				case err := <-closed:
					check(t, err)
				case <-time.After(time.Minute):
					t.Error("Close has not returned within a minute")
				}
			})
		})
	}
}
