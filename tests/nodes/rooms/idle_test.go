package rooms

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"kvferry/kv"
	"kvferry/messages"
	"kvferry/node"
	"kvferry/pairing"
	"kvferry/tests/support/harness"
	"kvferry/transport/rdma"
	"kvferry/transport/rdma/mem"
)

var linkLimits = pairing.Limits{}.Resolve()

// watchEnvelopes returns a function that lists the pairs of nodes that have exchanged actor messages since
// its last call, as in "a-b a-c".
func watchEnvelopes(w *harness.Cluster) func() string {
	var mu sync.Mutex
	pairs := map[string]bool{}
	w.Config = func(_ string, c *node.Config) {
		c.Embed.Base = append(c.Embed.Base, actor.WithReceiverMiddleware(func(next actor.ReceiverFunc) actor.ReceiverFunc {
			return func(c actor.ReceiverContext, m *actor.MessageEnvelope) {
				if e, ok := m.Message.(*messages.Envelope); ok {
					from, to := e.GetFrom().Node().Name, e.GetTo().Node().Name
					mu.Lock()
					pairs[min(from, to)+"-"+max(from, to)] = true
					mu.Unlock()
				}
				next(c, m)
			}
		}))
	}
	return func() string {
		mu.Lock()
		defer mu.Unlock()
		defer clear(pairs)
		return strings.Join(slices.Sorted(maps.Keys(pairs)), " ")
	}
}

func smallLayout(w *harness.Cluster, tp int) *kv.Instance {
	return harness.Layout(w.T, harness.SmallModel(), tp, 1, 16, kv.NHD, 64)
}

func TestOnlyNodesThatNeedEachOtherExchangeMessages(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		talked, on := watchEnvelopes(w), map[string]*harness.Member{}
		expect := func(when, want string) {
			t.Helper()
			time.Sleep(20 * time.Second)
			if got := talked(); got != want {
				t.Errorf("%s: got messages between %q, want %q", when, got, want)
			}
		}
		for i, name := range []string{"p0", "p1", "q", "d", "e", "empty"} {
			on[name] = w.Start(name, fmt.Sprintf("10.0.0.%d", i+1))
		}
		expect("without engines", "")
		p := w.AttachInstance("p", smallLayout(w, 2), true, on["p0"], on["p1"])
		w.AttachInstance("q", smallLayout(w, 1), true, on["q"])
		expect("with prefill engines", "p0-p1")
		d := w.AttachInstance("d", smallLayout(w, 1), false, on["d"])
		w.AttachInstance("e", smallLayout(w, 1), false, on["e"])
		expect("with both roles", "d-p0 d-p1 d-q e-p0 e-p1 e-q")
		expect("before the first room", "")
		(&harness.Instances{Cluster: w, Prefill: p, Decode: d}).Completes(harness.Ask{Room: 1, Length: 64})
		w.WaitIdle()
		expect("with a room", "d-p0 d-p1")
		expect("after the room", "")
	})
}

func TestBothSidesKnowAMismatchBeforeAnyRequest(t *testing.T) {
	harness.Test(t, func(t *testing.T, w *harness.Cluster) {
		o := harness.NewOne(w)
		c := w.Start("c", "10.0.0.3")
		w.WaitIdle()
		odd := harness.Layout(t, harness.ModelOf(1, 2, 16), 1, 1, 16, kv.NHD, 64)
		for instance, at := range map[string]*harness.Member{"idle-link": o.B, "no-link": c} {
			w.Attach(at, instance, odd, kv.Rank{}, false)
			time.Sleep(100 * time.Millisecond)
			for _, m := range []*harness.Member{o.A, at} {
				s, err := m.Status(w.Ctx(time.Second))
				if !slices.ContainsFunc(s.Pairs, func(p node.PairStatus) bool {
					return p.Decode == instance && p.State != pairing.Ready && strings.Contains(fmt.Sprint(p.Reasons), "layers")
				}) {
					t.Errorf("%s at %s: got %+v (%v), want a mismatch of the layers", instance, m.Self(), s.Pairs, err)
				}
			}
		}
	})
}

// preferred wraps a provider and gives it the name "preferred". It refuses connections while broken is set.
type preferred struct {
	rdma.Provider
	broken *atomic.Bool
}

func (preferred) Name() string { return "preferred" }

func (p preferred) Connect(c rdma.Connection) error {
	if p.broken.Load() {
		return errors.New("the peer is on another host")
	}
	return p.Provider.Connect(c)
}

func TestTheFirstRoomOfAnIdlePairIsAtMost50msSlower(t *testing.T) {
	for _, provider := range []string{"works", "never works", "breaks while idle"} {
		t.Run("the preferred provider "+provider, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				network, err := mem.NewNetwork(mem.Config{})
				if err != nil {
					t.Fatal(err)
				}
				broken := &atomic.Bool{}
				broken.Store(provider == "never works")
				w.Config = func(host string, c *node.Config) {
					c.Embed.Providers = []rdma.Provider{preferred{network.Provider(host), broken}, c.Embed.Providers[0]}
				}
				o := &harness.Instances{Cluster: w}
				o.Prefill, _ = w.AttachAll("p", smallLayout(w, 2), 1, true)
				o.Decode, _ = w.AttachAll("d", smallLayout(w, 2), 3, false)
				timed := func(room uint64) time.Duration {
					since := time.Now()
					o.Completes(harness.Ask{Room: room, Length: 64})
					return time.Since(since)
				}
				for i, pause := range []time.Duration{0, linkLimits.ProviderRetry} {
					time.Sleep(pause)
					w.WaitIdle()
					broken.Store(provider != "works")
					allowed := 50 * time.Millisecond
					if provider == "breaks while idle" && i == 0 { // a provider failure costs one redial, whether or not the link is idle
						allowed += linkLimits.RedialMin
					}
					first, next := timed(uint64(2*i+1)), timed(uint64(2*i+2))
					if t.Logf("first room %v, next %v", first, next); first > next+allowed {
						t.Errorf("after a pause of %v: the first room took %v, the next %v", pause, first, next)
					}
				}
			})
		})
	}
}

func TestAnIdlePeerNoticesAPlannedEndAtOnce(t *testing.T) {
	for name, end := range map[string]func(*harness.Cluster, *harness.One){
		"detach": func(w *harness.Cluster, o *harness.One) { o.D.Decode.Detach(w.Ctx(time.Minute)) },
		"close":  func(w *harness.Cluster, o *harness.One) { o.B.Close(w.Ctx(time.Minute)) },
		"drain and close": func(w *harness.Cluster, o *harness.One) {
			o.B.Drain(w.Ctx(time.Minute))
			o.B.Close(w.Ctx(time.Minute))
		},
	} {
		for _, dropped := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", after a refusal: ", dropped), func(t *testing.T) {
				harness.Test(t, func(t *testing.T, w *harness.Cluster) {
					o := harness.NewOne(w)
					time.Sleep(2*linkLimits.LeaveTimeout + 17*time.Millisecond) // between two rounds of gossip
					w.WaitIdle()
					if dropped {
						if _, err := o.D.Decode.Receive(w.Ctx(time.Second), node.ReceiveRequest{Room: 7, Prefill: "p", Length: 1 << 20}); err == nil {
							t.Error("decode took a request that is longer than its pool")
						}
					}
					go end(w, o)
					time.Sleep(10 * time.Millisecond)
					if s, err := o.A.Status(w.Ctx(time.Second)); len(s.Engines) != 1 {
						t.Errorf("engines: got %+v (%v), want only prefill", s.Engines, err)
					}
					if dropped {
						since := time.Now()
						got := (&harness.Pair{Cluster: w, Prefill: []*harness.Engine{o.P}}).Send(harness.Ask{Room: 7, Length: 64})[0]
						if got.Complete || time.Since(since) > 10*time.Millisecond {
							t.Errorf("prefill ended after %v with %+v, want a failure at once", time.Since(since), got)
						}
					}
					time.Sleep(10 * time.Second) // for Close
				})
			})
		}
	}
}

// One node already has an engine for a rank. A second node must refuse another engine for that rank,
// although the link between the two nodes is not open.
func TestARankThatIsHeldIsRefusedWithoutAnOpenLink(t *testing.T) {
	for _, link := range []string{"idle", "never opened"} {
		t.Run(link, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				o := harness.NewOne(w)
				second := w.Start("a-second", "10.0.0.3")
				if link == "idle" {
					w.Attach(second, "q", o.PrefillLayout, kv.Rank{}, true)
				}
				w.WaitIdle()
				c := node.EngineConfig{Instance: "d", Layout: o.DecodeLayout}
				for _, n := range o.D.KV.RegionBytes {
					memory, err := rdma.NewMemory("d", n)
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(func() { memory.Close() })
					c.Memory = append(c.Memory, memory)
				}
				since := time.Now()
				_, err := second.AttachDecode(w.Ctx(10*time.Second), c)
				if !strings.Contains(fmt.Sprint(err), o.D.ID().String()) || time.Since(since) > linkLimits.ProbeTimeout {
					t.Errorf("got %v after %v, want an error that names %s", err, time.Since(since), o.D.ID())
				}
				instances(w, o).Completes(harness.Ask{Room: 1, Length: 64})
				w.WaitIdle()
			})
		})
	}
}

func TestKeepOpenAtEitherNodeKeepsALinkWatched(t *testing.T) {
	for _, keeper := range []string{"a", "b"} {
		t.Run(keeper, func(t *testing.T) {
			harness.Test(t, func(t *testing.T, w *harness.Cluster) {
				w.Config = func(_ string, c *node.Config) { c.Links.KeepOpen = c.Name == keeper }
				w.PeerTimeout = harness.ShortPeerTimeout
				o := harness.NewOne(w)
				w.Start("empty", "10.0.0.3") // gossip reaches both nodes through it
				instances(w, o).Completes(harness.Ask{Room: 1, Length: 64})
				time.Sleep(2 * linkLimits.IdleAfter)
				if a, b := o.A.Sessions(), o.B.Sessions(); a != 1 || b != 1 {
					t.Errorf("sessions: got %d and %d, want 1 each", a, b)
				}
				w.Net.Cut(o.A.Host, o.B.Host)
				w.Data.Cut(o.A.Host, o.B.Host)
				time.Sleep(harness.NoticedWithin)
				for _, m := range []*harness.Member{o.A, o.B} {
					if s, err := m.Status(w.Ctx(time.Second)); m.Self().Name == keeper && len(s.Engines) != 1 {
						t.Errorf("engines at %s: got %+v (%v), want only its own", m.Self(), s.Engines, err)
					}
				}
			})
		})
	}
}
