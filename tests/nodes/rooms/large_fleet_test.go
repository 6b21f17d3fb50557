package rooms

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"

	"kvferry/engine"
	"kvferry/kv"
	"kvferry/node"
	"kvferry/tests/support/extent"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

// largeFleet is a decode server without seeds, and many prefill servers that it meets by first contact.
type largeFleet struct {
	w       *harness.Cluster
	prefill []*harness.Engine
	decode  *harness.Engine
}

func fleetHost(n int) string { return fmt.Sprint("10.0.0.", n+1) }

// testLargeFleet runs a test with requests that name their prefill server as vLLM's do, and as SGLang's do.
func testLargeFleet(t *testing.T, servers int, config func(w *harness.Cluster, host string, c *node.Config), test func(*largeFleet)) {
	for _, by := range []string{"name", "address"} {
		t.Run(by, func(t *testing.T) {
			extent.Slow(t)
			extent.OneIn(t, 2)
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				w.Log = zap.NewNop()
				w.Mode = harness.Named
				w.Config = func(host string, c *node.Config) {
					c.Join = nil
					c.ContactNetworks = []string{"10.0.0.0/24"}
					config(w, host, c)
				}
				f := &largeFleet{w: w}
				rooms := uint32(2 * servers)
				deployment := kv.Deployment{Model: harness.SmallModel(), TP: 1, PP: 1, DP: 1, PageTokens: 16, Layout: kv.NHD, MetaRows: rooms, MetaRowBytes: 64}
				layout, reasons := deployment.Instance(rooms)
				if len(reasons) > 0 {
					t.Fatal(reasons)
				}
				for n := range servers {
					name := fmt.Sprint("p", n)
					f.prefill = append(f.prefill, w.Attach(w.Start(name, fleetHost(n)), name, layout, kv.Rank{}, true))
				}
				f.decode = w.Attach(w.Start("d", fleetHost(servers)), "d", layout, kv.Rank{}, false)
				f.decode.EditCalls(func(call engine.Call) engine.Call {
					c := call.(engine.Receive)
					c.Prefill.Contact = w.Nodes[fleetHost(int(c.Room)%servers)].GossipAddress()
					if by == "address" {
						c.Prefill.Instance = ""
						c.Prefill.Address = c.Prefill.Contact
					}
					return c
				})
				time.Sleep(5 * time.Second)
				test(f)
			})
		})
	}
}

// serve requires that two requests for each prefill server complete, which come with a pause between them.
func (f *largeFleet) serve(pause time.Duration) {
	t, ctx := f.w.T, f.w.Ctx(time.Minute)
	var running sync.WaitGroup
	for room := uint64(1); room <= uint64(2*len(f.prefill)); room++ {
		at := int(room) % len(f.prefill)
		send, err := f.prefill[at].Open(ctx, node.SendRequest{Room: room, Tokens: 16})
		if err != nil {
			t.Fatal(err)
		}
		f.prefill[at].Fill(room, send.Place(), 0, 16)
		send.Chunk(16)
		receive, err := f.decode.Receive(ctx, node.ReceiveRequest{Room: room, Prefill: fmt.Sprint("p", at), Length: 16})
		if err != nil {
			t.Fatal(err)
		}
		running.Go(func() {
			got, err := receive.Wait(ctx)
			if err != nil || !got.Complete {
				t.Errorf("room %d: got %q and %v, want a cache", room, got.Cause, err)
				return
			}
			f.decode.Check(room, receive.Place(), 0, 16)
		})
		time.Sleep(pause)
	}
	running.Wait()
}

// The rate limit lets the node dial fewer servers than these within the wait for a pair.
func TestANewDecodeServerServesABurstForServersThatHaveNeverMet(t *testing.T) {
	testLargeFleet(t, 64, func(*harness.Cluster, string, *node.Config) {}, func(f *largeFleet) { f.serve(0) })
}

func TestCardsThatDoNotAnswerDelayNoOtherHandshake(t *testing.T) {
	const servers = 32
	var silent atomic.Bool
	silent.Store(true)
	// A provider gives up on its cards after 1.5 s, and a link on a port that is dropped after 5 s.
	for provider, wait := range map[string]time.Duration{"efa": 1500 * time.Millisecond, "verbs": 5 * time.Second} {
		t.Run(provider, func(t *testing.T) {
			testLargeFleet(t, servers, func(w *harness.Cluster, host string, c *node.Config) {
				cards, err := mem.NewNetwork(mem.Config{})
				if err != nil {
					w.T.Fatal(err)
				}
				c.Embed.Providers = []rdma.Provider{renamed{silentCard{cards.Provider(host), &silent}, provider}, renamed{w.Data.Provider(host + "-tcp"), "tcp"}}
				c.Links.ConnectTimeout = wait
				if host != fleetHost(servers) {
					c.Join = []string{fleetHost(0) + ":7946"}
				}
			}, func(f *largeFleet) { f.serve(100 * time.Millisecond) })
		})
	}
}
